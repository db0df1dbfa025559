"""Scripts on real nodes: whatever one does costs that script, and what it wrote outlives every node."""

from __future__ import annotations

import threading
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
import redis

from tests.harness.cluster_processes import ClusterNode, ClusterProcesses
from tests.harness.oracle import Connection
from tests.harness.process import TIMEOUT_S, NodeProcess

COUNT = "redis.call('INCR', KEYS[1]) return redis.call('INCR', KEYS[1])"
LIBRARY = "#!lua name=lib\nredis.register_function('read', function(keys) return redis.call('GET', keys[1]) end)"
ENDLESS = "redis.call('SET', KEYS[1], 'never') while true do end"
BUSY_AFTER_MS = 300


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[ClusterProcesses]:
    options = ("--busy-reply-threshold", str(BUSY_AFTER_MS), "--script-time-max", "20000", "--fsync", "os")
    with ClusterProcesses(tmp_path, 3, *options) as running:
        yield running


class Call(threading.Thread):
    """A command that takes long, on a connection of its own."""

    def __init__(self, node: ClusterNode, *command: str) -> None:
        super().__init__(daemon=True)
        self.outcome: Any = None
        self._node = node
        self._command = command
        self.start()

    def run(self) -> None:
        with self._node.client() as client:
            try:
                self.outcome = client.execute_command(*self._command)
            except redis.RedisError as error:
                self.outcome = error


def until_busy(node: ClusterNode) -> None:
    """Wait until others are told that a script runs."""
    deadline = time.monotonic() + TIMEOUT_S
    with node.client() as client:
        while time.monotonic() < deadline:
            try:
                client.set("other", 1)
            except redis.ResponseError as error:
                if str(error).startswith("BUSY "):
                    return
                raise
    pytest.fail("nobody is told that the server is busy")


def test_an_endless_script_is_killed_through_any_node_and_leaves_nothing(cluster: ClusterProcesses) -> None:
    leader, follower = cluster.leader(), cluster.followers()[0]
    client: Any = follower.client()
    assert client.eval(COUNT, 1, "n") == 2
    endless = Call(follower, "EVAL", ENDLESS, "1", "n")
    until_busy(follower)
    assert client.execute_command("SCRIPT", "KILL") in (True, b"OK")
    endless.join(TIMEOUT_S)
    assert "SCRIPT KILL" in str(endless.outcome)
    assert client.get("n") == b"2"
    assert cluster.leader().name == leader.name
    with pytest.raises(redis.ResponseError, match="No scripts in execution right now"):
        client.execute_command("SCRIPT", "KILL")


def test_scripts_functions_and_what_they_wrote_outlive_the_leader_and_a_restart(cluster: ClusterProcesses) -> None:
    client: Any = cluster.followers()[0].client()
    digest = client.script_load(COUNT)
    assert client.evalsha(digest, 1, "n") == 2
    client.function_load(LIBRARY)
    for expected in (4, 6):
        leader = cluster.leader()
        leader.kill()
        survivor: Any = cluster.leader().client()
        assert survivor.evalsha(digest, 1, "n") == expected
        assert survivor.fcall("read", 1, "n") == b"%d" % expected
        leader.start()
    pipeline = survivor.pipeline()
    pipeline.set("n", 10).evalsha(digest, 1, "n").get("n")
    assert pipeline.execute() == [True, 12, b"12"]


RUNAWAYS = {
    "while true do pcall(function() while true do end end) end": "ran longer",
    "('a'):rep(100000):find(('.-'):rep(9) .. 'b')": "ran longer",
    "local t = {} while true do pcall(function() t[#t + 1] = ('x'):rep(1e5) .. #t end) end": "not enough memory",
}


@pytest.mark.parametrize("compiled", ["yes", "no"])
def test_a_runaway_script_changes_nothing_and_its_node_stays_the_leader(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, compiled: str
) -> None:
    monkeypatch.setenv("REDAN_COMPILED", compiled)
    # The time limit is more than two election timeouts.
    options = ("--script-time-max", "1500", "--script-memory-max", "16mb", "--fsync", "os")
    with ClusterProcesses(tmp_path, 3, *options) as cluster:
        leader = cluster.leader()
        client: Any = leader.client()
        assert client.eval(COUNT, 1, "n") == 2
        term = client.info("raft")["raft_term"]
        for source, reason in RUNAWAYS.items():
            with pytest.raises(redis.ResponseError, match=reason):
                client.eval("redis.call('SET', KEYS[1], 'never'); " + source, 1, "n")
        assert client.eval(COUNT, 1, "n") == 4
        assert client.info("raft")["raft_term"] == term
        assert Path(f"/proc/{leader.pid}/task/{leader.pid}/children").read_text() == ""


def test_a_node_stops_while_a_script_runs_without_end(tmp_path: Path) -> None:
    with NodeProcess(tmp_path, "--busy-reply-threshold", str(BUSY_AFTER_MS)) as node:
        endless = Call(node, "EVAL", ENDLESS, "1", "n")
        until_busy(node)
        assert node.stop() == 0
        endless.join(TIMEOUT_S)
        assert node.start().client().get("n") is None


def test_a_client_of_any_node_hears_of_a_key_that_its_script_has_read(cluster: ClusterProcesses) -> None:
    for number, node in enumerate(cluster.running()):
        with node.connect() as peer, peer.makefile("rb") as replies, cluster.leader().client() as writer:
            peer.sendall(b"HELLO 3\r\nCLIENT TRACKING ON\r\n")
            while replies.readline() != b"+OK\r\n":
                pass
            peer.sendall(b"EVAL \"redis.call('GET', 'u%d') return redis.call('WAIT', 5, 0)\" 1 declared\r\n" % number)
            # WAIT does not wait in a script, and counts the copies that a commit guarantees.
            assert replies.readline() in (b":1\r\n", b":2\r\n")
            writer.set("declared", 1)
            writer.set(f"u{number}", 1)
            push = b">2\r\n$10\r\ninvalidate\r\n*1\r\n$2\r\nu%d\r\n" % number
            assert replies.read(len(push)) == push


def test_no_depth_of_a_reply_ends_a_node_when_a_follower_forwards_the_script(tmp_path: Path) -> None:
    nested = "local reply = 1 for _ = 1, ARGV[1] do reply = {map = {a = reply}} end return reply"
    with ClusterProcesses(tmp_path, 3) as cluster, cluster.followers()[0].connect() as socket:
        connection = Connection(socket)
        for count, levels in enumerate((b"200", b"201", b"260", b"330", b"400"), 1):
            for write in ("", "redis.call('INCR', 'runs') "):
                [reply] = connection.send([[b"EVAL", (write + nested).encode(), b"0", levels]])
                assert reply.startswith(b"*2" if levels == b"200" else b"-UNKNOWN the command was executed"), reply[:80]
            assert connection.send([[b"GET", b"runs"]]) == [b"$1\r\n%d\r\n" % count]
        assert len(cluster.running()) == 3
