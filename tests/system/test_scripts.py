"""Scripts on real nodes: a misbehaving script harms only itself, and a script's writes survive node failures."""

from __future__ import annotations

import threading
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
import redis

from tests.harness.cluster_processes import DEFAULT_ELECTION_TIMEOUT, ClusterNode, ClusterProcesses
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
    """Runs a long command in a thread, on its own connection."""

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
    """Wait until other clients get a BUSY error because a script is running."""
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


def test_script_kill_through_follower_stops_endless_script_and_discards_its_writes(cluster: ClusterProcesses) -> None:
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


def test_scripts_functions_and_their_writes_survive_failover_and_restart(cluster: ClusterProcesses) -> None:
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


# Each kind meets only its own limit, because on a busy machine it can take seconds to fill the memory.
RUNAWAYS = {
    "ran longer": (
        ("--script-time-max", "1500"),  # More than two election timeouts.
        ["while true do pcall(function() while true do end end) end", "('a'):rep(100000):find(('.-'):rep(9) .. 'b')"],
    ),
    "not enough memory": (
        ("--script-memory-max", "16mb"),
        ["local t = {} while true do pcall(function() t[#t + 1] = ('x'):rep(1e5) .. #t end) end"],
    ),
}


@pytest.mark.parametrize("reason", RUNAWAYS)
def test_runaway_script_is_aborted_without_writes_or_leader_change(tmp_path: Path, reason: str) -> None:
    limit, sources = RUNAWAYS[reason]
    with ClusterProcesses(tmp_path, 3, *DEFAULT_ELECTION_TIMEOUT, *limit, "--fsync", "os") as cluster:
        leader = cluster.leader()
        client: Any = leader.client()
        assert client.eval(COUNT, 1, "n") == 2
        term = client.info("raft")["raft_term"]
        for source in sources:
            with pytest.raises(redis.ResponseError, match=reason):
                client.eval("redis.call('SET', KEYS[1], 'never'); " + source, 1, "n")
        assert client.eval(COUNT, 1, "n") == 4
        assert client.info("raft")["raft_term"] == term
        assert Path(f"/proc/{leader.pid}/task/{leader.pid}/children").read_text() == ""


def test_node_shuts_down_cleanly_while_endless_script_runs(tmp_path: Path) -> None:
    with NodeProcess(tmp_path, "--busy-reply-threshold", str(BUSY_AFTER_MS)) as node:
        endless = Call(node, "EVAL", ENDLESS, "1", "n")
        until_busy(node)
        assert node.stop() == 0
        endless.join(TIMEOUT_S)
        assert node.start().client().get("n") is None


def test_client_tracking_invalidates_key_read_by_script_on_any_node(cluster: ClusterProcesses) -> None:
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


def test_deeply_nested_script_reply_through_follower_crashes_no_node(tmp_path: Path) -> None:
    nested = "local reply = 1 for _ = 1, ARGV[1] do reply = {map = {a = reply}} end return reply"
    with ClusterProcesses(tmp_path, 3) as cluster, cluster.followers()[0].connect() as socket:
        connection = Connection(socket)
        for count, levels in enumerate((b"200", b"201", b"260", b"330", b"400"), 1):
            for write in ("", "redis.call('INCR', 'runs') "):
                [reply] = connection.send([[b"EVAL", (write + nested).encode(), b"0", levels]])
                assert reply.startswith(b"*2" if levels == b"200" else b"-UNKNOWN the command was executed"), reply[:80]
            assert connection.send([[b"GET", b"runs"]]) == [b"$1\r\n%d\r\n" % count]
        assert len(cluster.running()) == 3


def test_library_variable_counts_the_calls_through_all_nodes_until_the_leader_changes(
    cluster: ClusterProcesses,
) -> None:
    first = cluster.leader()
    first.client().function_load(
        "#!lua name=ids\nlocal last = 0\n"
        "redis.register_function('next_id', function() last = last + 1 return last end)\n"
        "redis.register_function{function_name='last_id', callback=function() return last end, flags={'no-writes'}}"
    )
    for leader in (first, cluster.followers()[0], first):
        if leader is not cluster.leader():
            cluster.ctl("transfer", leader.name, at=leader)
        clients: list[Any] = [node.client() for node in cluster.running()]
        assert [client.fcall("next_id", 0) for client in clients] == [1, 2, 3]
        assert clients[0].pipeline().fcall("next_id", 0).fcall("next_id", 0).execute() == [4, 5]
        assert [client.fcall_ro("last_id", 0) for client in clients] == [5, 5, 5]
