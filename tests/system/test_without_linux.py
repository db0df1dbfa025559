"""`redan serve` and `redan dev` run where Python lacks the calls that only Linux has, as it does on macOS."""

from __future__ import annotations

import subprocess
import sys
import urllib.request

import pytest
import redis

from tests.harness.backups import back_up, endpoint_of
from tests.harness.linux_only import environment_without_linux
from tests.harness.process import TIMEOUT_S, NodeProcess
from tests.system.test_dev import NODE, TOLD, dev, folder_with_free_ports


@pytest.fixture(autouse=True)
def _without_linux(tmp_path, monkeypatch):
    for name, value in environment_without_linux(tmp_path / "site").items():
        monkeypatch.setenv(name, value)


@pytest.mark.parametrize(
    ("code", "error"),
    [("import os; os.fdatasync", "AttributeError"), ("open('/proc/self/statm')", "FileNotFoundError")],
)
def test_non_linux_simulation_hides_fdatasync_and_proc_files(code, error):
    assert error in subprocess.run([sys.executable, "-c", code], capture_output=True, text=True).stderr


def test_node_without_linux_apis_serves_and_keeps_writes_after_kill(tmp_path):
    node = NodeProcess(tmp_path)
    with node, node.client() as client:
        assert client.set("in the snapshot", "1")
        assert client.save()
        assert node.redan("ctl", "put", "in the log", "2", "--endpoint", endpoint_of(node))[0] == 0
        assert client.eval("return redis.call('INCR', KEYS[1])", 1, "counter") == 1
        info = client.info("everything")
        assert (info["multiplexing_api"], info["redan_hot_path"]) == ("kqueue", "python")
        assert info["used_memory_rss"] > 1_000_000
        with urllib.request.urlopen(f"http://{endpoint_of(node, 'admin')}/metrics", timeout=TIMEOUT_S) as response:
            assert b"redan_commands_total" in response.read()
        back_up(tmp_path / "backup", node)
        assert [line for line in node.events() if line["level"] == "error"] == []
    with node, node.client() as client:
        assert client.mget("in the snapshot", "in the log", "counter") == [b"1", b"2", b"1"]
        assert node.stop() == 0


def test_redan_dev_runs_three_nodes_without_linux_apis(tmp_path):
    with dev(tmp_path, "--nodes", "3", "--dir", str(folder_with_free_ports(tmp_path / "cluster"))) as cluster:
        first, _second, third = (int(port) for *_, port in NODE.findall(cluster.wait_for(TOLD)))
        with redis.Redis(port=first) as writer, redis.Redis(port=third) as reader:
            assert writer.set("greeting", "hello")
            assert reader.get("greeting") == b"hello"
            assert reader.info("server")["multiplexing_api"] == "kqueue"
        assert cluster.interrupt() == 0
