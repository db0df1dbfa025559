"""`redan dev` starts a cluster with one command, prints how to connect, reports node exits, and cleans up."""

from __future__ import annotations

import json
import os
import re
import signal
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final

import pytest
import redis

from kvservice.cli.local_cluster import LISTENERS
from tests.harness.cluster_processes import free_ports
from tests.harness.process import POLL_S, ROOT
from tests.harness.waiting import until

WAIT_S: Final = 90.0
TOLD = "Ctrl-C stops all of them"
NODE = re.compile(r"^  (n\d)  pid (\d+)  redis ([\d.]+):(\d+)", re.MULTILINE)


class Dev:
    """A running `redan dev` and what it has said."""

    def __init__(self, output: Path, *arguments: str) -> None:
        self._output = output
        with output.open("wb") as written:
            command = [sys.executable, "-m", "kvservice", "dev", *arguments]
            self.process = subprocess.Popen(command, cwd=ROOT, stdout=written, stderr=subprocess.STDOUT)

    def said(self) -> str:
        """Return all that it has said."""
        return self._output.read_text(encoding="utf-8")

    def wait_for(self, text: str) -> str:
        """Wait until it has said something, and return all that it has said."""
        deadline = time.monotonic() + WAIT_S
        while text not in (said := self.said()):
            assert time.monotonic() < deadline, f"{text!r} was not said:\n{said}"
            assert self.process.poll() is None or text in self.said(), f"it ended:\n{self.said()}"
            time.sleep(POLL_S)
        return said

    def interrupt(self) -> int:
        """Press Ctrl-C and return the exit code."""
        self.process.send_signal(signal.SIGINT)
        return self.process.wait(WAIT_S)


@contextmanager
def dev(folder: Path, *arguments: str) -> Iterator[Dev]:
    """Run `redan dev`; on the way out it is stopped as a terminal would, with all its nodes."""
    running = Dev(folder / "said", *arguments)
    try:
        yield running
    finally:
        if running.process.poll() is None:
            running.interrupt()


def is_alive(pid: int) -> bool:
    """Tell whether a process of this id runs."""
    try:
        os.kill(pid, 0)
    except ProcessLookupError:
        return False
    return True


def greeting_of(client: redis.Redis) -> object:
    """Return the greeting, or None while the node does not serve."""
    with suppress(redis.RedisError):
        return client.get("greeting")
    return None


def folder_with_free_ports(place: Path) -> Path:
    """Make a folder for three nodes that avoid the usual ports, which the `redan dev` of another test could take."""
    place.mkdir()
    ports = {name: dict(zip(LISTENERS, free_ports(len(LISTENERS)), strict=True)) for name in ("n1", "n2", "n3")}
    (place / "cluster.json").write_text(json.dumps(ports))
    return place


def test_redan_dev_starts_restarts_and_stops_three_nodes_and_prints_usage(tmp_path: Path) -> None:
    place = folder_with_free_ports(tmp_path / "kept")
    with dev(tmp_path, "--nodes", "3", "--dir", str(place)) as cluster:
        said = cluster.wait_for(TOLD)
        nodes = NODE.findall(said)
        assert [name for name, *_ in nodes] == ["n1", "n2", "n3"]
        assert f"3 nodes, data in {place}\n" in said
        told = re.findall(r"^  redis-cli -p (\d+) (SET greeting hello|GET greeting)$", said, re.MULTILINE)
        answers = []
        for port, words in told:
            with redis.Redis(port=int(port), decode_responses=True) as client:
                answers.append(client.execute_command(*words.split()))
        assert answers in ([True, "hello"], ["OK", "hello"])
        endpoint = re.search(r"redan ctl status --endpoint (\S+)", said)
        assert endpoint is not None
        status = [sys.executable, "-m", "kvservice", "ctl", "status", "-o", "json", "--endpoint", endpoint[1]]
        shown = subprocess.run(status, cwd=ROOT, capture_output=True, text=True, timeout=WAIT_S, check=False)
        assert shown.returncode == 0, shown.stderr
        assert json.loads(shown.stdout)

        os.kill(int(nodes[0][1]), signal.SIGKILL)
        restart = f"kill -USR1 {cluster.process.pid}"
        cluster.wait_for(f"n1 was killed; its log is {place}/n1/node.log\nto start it again: {restart}\n")
        with redis.Redis(port=int(nodes[1][3]), decode_responses=True, socket_timeout=WAIT_S) as client:
            assert client.get("greeting") == "hello"

        subprocess.run(restart, shell=True, check=True)
        new_pid = int(cluster.wait_for("n1 has started again with pid ").split()[-1])
        with redis.Redis(port=int(nodes[0][3]), decode_responses=True, socket_timeout=WAIT_S) as client:
            assert until(lambda: greeting_of(client), cluster.said) == "hello"
        os.kill(int(nodes[2][1]), signal.SIGALRM)  # ends it like a crash, but without a core file
        assert '{"' not in cluster.wait_for(f"n3 has ended with exit code -14; {place}/n3/node.log ends with\n  ")

        assert cluster.interrupt() == 0
        assert cluster.said().endswith("stopping\n")
        assert not is_alive(new_pid)
        assert not any(is_alive(int(pid)) for _, pid, *_ in nodes)

    with dev(tmp_path, "--nodes", "3", "--dir", str(place)) as again:
        nodes_again = NODE.findall(again.wait_for(TOLD))
        assert [(name, port) for name, _, _, port in nodes_again] == [(name, port) for name, _, _, port in nodes]
        with redis.Redis(port=int(nodes_again[0][3]), decode_responses=True, socket_timeout=WAIT_S) as client:
            assert client.get("greeting") == "hello"

        second = Dev(tmp_path / "second", "--nodes", "3", "--dir", str(place))
        assert second.process.wait(WAIT_S) == 1
        assert "holds a cluster whose addresses are in use" in second.said()


def test_redan_dev_exits_and_shows_reason_for_invalid_setting(tmp_path: Path) -> None:
    with dev(tmp_path, "--nodes", "1", "--dir", str(tmp_path / "kept"), "--read-mode", "sometimes") as cluster:
        assert cluster.process.wait(WAIT_S) == 2
    said = cluster.said()
    assert "n1" not in said
    assert "read-mode" in said or "read_mode" in said


@pytest.mark.nightly
def test_redan_dev_removes_temporary_data_directory_on_exit(tmp_path: Path) -> None:
    with dev(tmp_path, "--nodes", "1") as cluster:
        said = cluster.wait_for(TOLD)
        place = re.search(r"data in (\S+) \(removed at the end\)", said)
        assert place is not None
        assert Path(place[1], "n1", "data").is_dir()
        assert cluster.interrupt() == 0
    assert not Path(place[1]).exists()


@pytest.mark.nightly
def test_redan_dev_stops_its_nodes_on_sighup(tmp_path: Path) -> None:
    before = signal.signal(signal.SIGHUP, signal.SIG_DFL)  # whoever runs the tests may have it ignored (nohup)
    try:
        with dev(tmp_path, "--nodes", "1") as cluster:
            ((_, pid, *_),) = NODE.findall(cluster.wait_for(TOLD))
            cluster.process.send_signal(signal.SIGHUP)
            assert cluster.process.wait(WAIT_S) == 0
            assert not is_alive(int(pid))
    finally:
        signal.signal(signal.SIGHUP, before)


@pytest.mark.nightly
def test_redan_dev_splits_slots_evenly_between_password_protected_shards(tmp_path: Path) -> None:
    with dev(tmp_path, "--shards", "2", "--requirepass", "sésame") as cluster:
        ports = re.findall(r"^  s\d-n1  pid \d+ +redis \S+ +cluster [\d.]+:(\d+)", cluster.wait_for(TOLD), re.MULTILINE)
        with redis.Redis(port=int(ports[0]), password="sésame", socket_timeout=WAIT_S) as client:
            ranges = client.execute_command("CLUSTER", "SLOTS")
        counts = [sum(last + 1 - first for first, last, master in ranges if master[1] == int(port)) for port in ports]
        assert counts == [8192, 8192]
        assert cluster.interrupt() == 0
