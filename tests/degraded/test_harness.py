"""The checks of `make test-degraded` can fail."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

from tests.degraded.__main__ import measure, parse
from tests.degraded.faults import Disk, NoEffectError
from tests.degraded.situations import Situation
from tests.degraded.trial import Trial, Write, longest_pause_s
from tests.harness.links import has_namespaces
from tests.harness.waiting import TIMEOUT_S, until


@pytest.fixture
def as_root(monkeypatch: pytest.MonkeyPatch) -> None:
    if not has_namespaces():
        pytest.skip("needs root and network namespaces")
    monkeypatch.setenv("no_proxy", "*")
    monkeypatch.setenv("NO_PROXY", "*")


@pytest.mark.parametrize(("answers_s", "pause_s"), [([], 10), ([5, 17], 7), ([19, 11], 8), ([11, 25], 9)])
def test_longest_write_pause_includes_gaps_at_start_and_end_of_period(answers_s: list[int], pause_s: int) -> None:
    assert longest_pause_s([Write(0, b"key", 0, answered_s) for answered_s in answers_s], 10, 20) == pause_s


@pytest.mark.parametrize(
    ("arguments", "error"),
    [("typo", "no such situation"), ("--skip typo", "no such situation"), ("overload --side etcd", "nothing to run")],
)
def test_degraded_cluster_benchmark_rejects_unknown_or_empty_list_of_scenarios(
    arguments: str, error: str, capsys: pytest.CaptureFixture[str]
) -> None:
    with pytest.raises(SystemExit):
        parse(arguments.split())
    assert error in capsys.readouterr().err


@pytest.mark.nightly
@pytest.mark.usefixtures("as_root")
@pytest.mark.parametrize("call", ["os.fsync", "os.fdatasync", "accepts_dsync"])
def test_injected_disk_hang_blocks_each_kind_of_sync_until_fault_ends(call: str, tmp_path: Path) -> None:
    disk = Disk(tmp_path / "control")
    with (tmp_path / "file").open("wb") as file, disk.slow(TIMEOUT_S):
        code = f"import os; from persistence.durable import accepts_dsync; {call}(1)"
        program = subprocess.Popen([*disk.wrapper, sys.executable, "-c", code], stdout=file)
        until(lambda: disk.delayed_syncs == 1)
        with pytest.raises(subprocess.TimeoutExpired):
            program.wait(0.2)
    assert program.wait(TIMEOUT_S) == 0


@pytest.mark.nightly
@pytest.mark.usefixtures("as_root")
def test_injecting_slow_disk_fault_raises_error_if_no_fsync_was_delayed(tmp_path: Path) -> None:
    disk = Disk(tmp_path / "control")
    with pytest.raises(NoEffectError), disk.slow(1):
        subprocess.run([*disk.wrapper, "true"], check=True)


@pytest.mark.nightly
@pytest.mark.usefixtures("as_root")
@pytest.mark.parametrize("side", ["redan", "etcd"])
def test_degraded_cluster_benchmark_reports_lost_writes_exited_nodes_and_unexpected_elections(side: str) -> None:
    def go_wrong(trial: Trial) -> None:
        trial.cluster.delete(trial.leader, trial.writes[0].key)
        trial.cluster.kill(trial.leader)
        trial.expect_writes(trial.followers)
        trial.expect_elections(at_most=0)
        with pytest.raises(NoEffectError):
            trial.verify_delay(0, TIMEOUT_S)

    trial = measure("planted", Situation("", go_wrong), side)
    elections, *others = trial.failures
    assert elections.startswith("elections in all")
    assert (others, trial.lost) == (["1 of the nodes exited", "acknowledged writes were lost"], 1)
