"""The notifications that a real node sends to systemd, and checks of the unit files."""

import json
import os
import re
import socket
import subprocess
import sys
import uuid
from contextlib import ExitStack
from pathlib import Path

import pytest
import redis

from kvservice.process import systemd
from tests.harness.cluster_processes import free_ports
from tests.harness.process import ROOT, TIMEOUT_S, NodeProcess
from tests.helm.charts import program

UNIT = ROOT / "deploy" / "systemd" / "redan.service"
TEMPLATE = UNIT.with_name("redan@.service")


def wait_for(listener: socket.socket, wanted: bytes) -> None:
    """Read up to a message; only pings may come before it."""
    while (message := listener.recv(100)) != wanted:
        assert message == b"WATCHDOG=1"


def test_node_sends_ready_watchdog_and_stopping_notifications_to_systemd(tmp_path: Path) -> None:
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


def test_systemd_notification_to_missing_socket_is_dropped_without_error(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("NOTIFY_SOCKET", "notify")
    systemd.notify("READY=1")
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as listener:
        listener.bind("notify")
        systemd.notify("STOPPING=1")
        assert listener.recv(100, socket.MSG_DONTWAIT) == b"STOPPING=1"


def test_systemd_template_for_shards_matches_single_node_unit_except_for_names_and_paths() -> None:
    unit, template = (path.read_text().partition("[Unit]")[2].splitlines() for path in (UNIT, TEMPLATE))
    template = [line for line in template if "CORES=" not in line and "no such core" not in line]
    own = [(ours, line) for ours, line in zip(template, unit, strict=True) if ours != line]
    assert all("%i" in ours for ours, _ in own)
    assert [line.partition("=")[0] for _, line in own] == [
        "Description", "ExecStart", "WorkingDirectory", "StateDirectory", "RuntimeDirectory",
    ]  # fmt: skip


def start_instance(stack: ExitStack, root: Path, number: int, core: int) -> subprocess.Popen:
    """Do what systemd does with redan@NUMBER, but for the user and the sandbox, until the service has started."""
    text = TEMPLATE.read_text().replace("%i", str(number)).replace("/opt/redan/bin", str(Path(sys.executable).parent))
    unit = dict(re.findall(r"^(\w+)=(.*)$", re.sub(r"/etc/redan|/var/lib", str(root), text), re.MULTILINE))
    assert unit["Environment"] == f"CORES={number}"
    (root / unit["StateDirectory"]).mkdir()
    name = uuid.uuid4().hex
    listener = stack.enter_context(socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM))
    listener.bind(f"\0{name}")
    listener.settimeout(TIMEOUT_S)
    command = unit["ExecStart"].replace("${CORES}", str(core)).split()
    process = stack.enter_context(
        subprocess.Popen(command, cwd=unit["WorkingDirectory"], env={"NOTIFY_SOCKET": f"@{name}"})
    )
    stack.callback(process.kill)
    wait_for(listener, b"READY=1")
    return process


@pytest.mark.slow
def test_documented_systemd_setup_runs_two_shards_on_one_cpu_core_each(tmp_path: Path) -> None:
    files = re.findall(
        r"^# /etc/redan/(shard-\d.toml)\n(.*?)^```",
        (ROOT / "docs/guides/shards.md").read_text(),
        re.MULTILINE | re.DOTALL,
    )
    written = sorted({port for _, text in files for port in re.findall(r":(\d+)", text)})
    ports = dict(zip(written, free_ports(len(written)), strict=True))
    for name, text in files:
        (tmp_path / name).write_text(re.sub(r":(\d+)", lambda found: f":{ports[found[1]]}", text))
    # The test may be confined to other cores than 0 and 1.
    cores = [min(os.sched_getaffinity(0)), max(os.sched_getaffinity(0))]

    def ctl(*words: str) -> str:
        code, said = NodeProcess.redan("ctl", "shard", *words, "--endpoint", f"127.0.0.1:{ports['7400']}")
        assert code == 0, said
        return said

    with ExitStack() as stack:
        # Shard 1 first: `systemctl start` must not wait for shard 0, or for `shard prepare`.
        instances = {number: start_instance(stack, tmp_path, number, cores[number]) for number in (1, 0)}
        ctl("prepare")
        ctl("rebalance", "--shards", "2")
        assert [each["goal_slots"] for each in json.loads(ctl("list", "-o", "json"))["shards"]] == [8192, 8192]
        with redis.RedisCluster("127.0.0.1", ports["6390"], socket_timeout=TIMEOUT_S) as client:
            assert all(client.set(key, key) for key in "abc")
            assert {client.get_node_from_key(key).port for key in "abc"} == {ports["6390"], ports["6490"]}
        for number, process in instances.items():
            assert os.sched_getaffinity(process.pid) == {cores[number]}
            assert (tmp_path / f"redan-{number}/data/META").exists()
            process.terminate()
            assert process.wait(TIMEOUT_S) == 0


@pytest.mark.tools
@pytest.mark.parametrize(("source", "name"), [(UNIT, UNIT.name), (TEMPLATE, "redan@1.service")], ids=["unit", "shard"])
@pytest.mark.parametrize("check", [["verify"], ["security", "--offline=yes", "--threshold=20"]], ids=lambda c: c[0])
def test_systemd_analyze_finds_unit_valid_and_hardened(
    source: Path, name: str, check: list[str], tmp_path: Path
) -> None:
    unit = tmp_path / name
    unit.write_text(source.read_text().replace("/opt/redan/bin", str(Path(sys.executable).parent)))
    command = [program("systemd-analyze"), *check, unit]
    ended = subprocess.run(command, capture_output=True, text=True, timeout=TIMEOUT_S, check=False)
    assert ended.returncode == 0, ended.stdout + ended.stderr
    assert name not in ended.stderr
