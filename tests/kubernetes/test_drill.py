"""The parts of the drill that need no Kubernetes: its arguments, its clients and its report."""

import io
from pathlib import Path

import pytest

from tests.harness.process import NodeProcess
from tests.kubernetes import load
from tests.kubernetes.__main__ import parse_arguments
from tests.kubernetes.drill import summary
from tests.kubernetes.namespace import wait_until


def test_kubernetes_failure_test_ignores_kubeconfig_environment_variable(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "config").touch()
    monkeypatch.setenv("KUBECONFIG", str(tmp_path / "config"))
    assert parse_arguments([]).kubeconfig is None


@pytest.mark.parametrize(
    ("words", "complaint"),
    [
        ("--kubeconfig= --image=redan:1 grow", "is not a file"),
        ("--kubeconfig=missing --image=redan:1 grow", "is not a file"),
        ("--kubeconfig=config grow", "needs --image"),
        ("--kubeconfig=config --image=redan:1", "needs --released-image"),
        ("--image=redan:1", "need --kubeconfig"),
        ("gorw", "no such step: gorw"),
    ],
)
def test_kubernetes_failure_test_rejects_incomplete_arguments(
    words: str, complaint: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    (tmp_path / "config").touch()
    monkeypatch.chdir(tmp_path)
    with pytest.raises(SystemExit):
        parse_arguments(words.split())
    assert complaint in capsys.readouterr().err


@pytest.mark.parametrize(
    ("a", "b", "expected"),
    [
        ([1, 2, 3, 4], [0.5, 4.5], "nobody served for 1.00 s, one client for 4.00 s"),
        ([3, 4], [3.5], "nobody served for 3.00 s (LONG for a planned step), one client for 3.50 s"),
        ([1], [], "nobody served for 4.00 s (LONG for a planned step), one client for 5.00 s"),
    ],
)
def test_kubernetes_failure_test_counts_outage_at_start_and_end_of_run(
    a: list[float], b: list[float], expected: str
) -> None:
    acknowledged = {"a": [(at, "key") for at in a], "b": [(at, "key") for at in b]}
    assert summary({"seconds": 5, "acknowledged": acknowledged, "errors": []}, True) == [f"took 5 s; {expected}"]


def test_kubernetes_failure_test_detects_lost_and_changed_writes(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with NodeProcess(tmp_path) as node, node.client() as client:
        host, port = node.addresses["resp"]
        client.config_set("requirepass", "password")

        class StopAfterSomeWrites(io.StringIO):
            def readline(self) -> str:
                wait_until(lambda: client.dbsize() >= 10, "ten writes")
                return "stop\n"

        monkeypatch.setattr(load, "PORT", port)
        monkeypatch.setattr("sys.stdin", StopAfterSomeWrites())
        written = load.write(host, "password", "run")
        keys = [key for writes in written["acknowledged"].values() for _, key in writes]
        assert sorted(keys) == sorted(key.decode() for key in client.keys())  # noqa: SIM118
        assert load.read({"node": host}, "password", keys) == {"node": []}
        client.delete(keys[0])
        client.set(keys[1], "other")
        assert load.read({"node": host}, "password", keys) == {"node": keys[:2]}
