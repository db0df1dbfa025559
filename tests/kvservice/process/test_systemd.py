"""What a real node tells systemd, and what systemd says of the unit."""

import socket
import subprocess
import sys
import uuid
from pathlib import Path

import pytest

from kvservice.process import systemd
from tests.harness.process import ROOT, TIMEOUT_S, NodeProcess
from tests.helm.charts import program

UNIT = ROOT / "systemd" / "redan.service"
TEMPLATE = UNIT.with_name("redan@.service")


def wait_for(listener: socket.socket, wanted: bytes) -> None:
    """Read up to a message; only pings may come before it."""
    while (message := listener.recv(100)) != wanted:
        assert message == b"WATCHDOG=1"


def test_a_node_says_that_it_is_ready_alive_and_stopping(tmp_path: Path) -> None:
    name = uuid.uuid4().hex
    node = NodeProcess(tmp_path)
    node.environment = {"NOTIFY_SOCKET": f"@{name}", "WATCHDOG_USEC": "3000000"}
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as listener:
        listener.bind(f"\0{name}")
        listener.settimeout(TIMEOUT_S)
        node.launch()
        try:
            wait_for(listener, b"READY=1")
            wait_for(listener, b"WATCHDOG=1")
            wait_for(listener, b"WATCHDOG=1")
            assert node.stop() == 0
            wait_for(listener, b"STOPPING=1")
        finally:
            node.kill()


def test_a_missing_socket_costs_only_the_message(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("NOTIFY_SOCKET", "notify")
    systemd.notify("READY=1")
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as listener:
        listener.bind("notify")
        systemd.notify("STOPPING=1")
        assert listener.recv(100, socket.MSG_DONTWAIT) == b"STOPPING=1"


def test_the_template_for_shards_differs_from_the_unit_only_where_it_names_the_shard() -> None:
    unit, template = (path.read_text().partition("[Unit]")[2].splitlines() for path in (UNIT, TEMPLATE))
    own = [(ours, line) for ours, line in zip(template, unit, strict=True) if ours != line]
    assert all("%i" in ours for ours, _ in own)
    assert [line.partition("=")[0] for _, line in own] == [
        "Description", "ExecStart", "WorkingDirectory", "StateDirectory", "RuntimeDirectory",
    ]  # fmt: skip


@pytest.mark.tools
@pytest.mark.parametrize(("source", "name"), [(UNIT, UNIT.name), (TEMPLATE, "redan@1.service")], ids=["unit", "shard"])
@pytest.mark.parametrize("check", [["verify"], ["security", "--offline=yes", "--threshold=20"]], ids=lambda c: c[0])
def test_systemd_finds_the_unit_valid_and_hardened(source: Path, name: str, check: list[str], tmp_path: Path) -> None:
    unit = tmp_path / name
    unit.write_text(source.read_text().replace("/opt/redan/bin", str(Path(sys.executable).parent)))
    command = [program("systemd-analyze"), *check, unit]
    ended = subprocess.run(command, capture_output=True, text=True, timeout=TIMEOUT_S, check=False)
    assert ended.returncode == 0, ended.stdout + ended.stderr
    assert name not in ended.stderr
