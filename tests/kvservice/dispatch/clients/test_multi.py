"""Tests of MULTI/EXEC transactions: the replies that clients receive, and what is written to the log."""

from __future__ import annotations

from pathlib import Path

import pytest

from kvservice.node.commands.registry import TABLE
from kvservice.protocol.encoding import encode_commands
from kvservice.protocol.reply import OK, PONG, Reply, Verbatim
from kvservice.state_machine.machine import Machine
from kvservice.state_machine.tables.registry import FeatureLevel
from replication.errors import OutcomeUnknown
from replication.feature_level import NEWEST_LEVEL
from tests.harness.oracle import Oracle
from tests.harness.resp2 import encode_reply
from tests.harness.scripts import SESSIONS, possible, replies_to, scripts_in, server_of, steps_of
from tests.kvservice.dispatch.forwarding.fake_cluster import cluster_led_by_n1
from tests.kvservice.fake_node import FakeNode, Peer, texts

QUEUED = "QUEUED"
ABORTED = "EXECABORT Transaction discarded because of previous errors."


@pytest.fixture
def node() -> FakeNode:
    return FakeNode()


@pytest.fixture
def peer(node: FakeNode) -> Peer:
    return node.peer()


class Talk:
    """A client session with the fake node."""

    def __init__(self) -> None:
        self.node = FakeNode()
        self.node.machine.tables.of(FeatureLevel).raise_to(NEWEST_LEVEL)
        self.peer = self.node.peer()

    def send(self, commands: list[list[bytes]]) -> list[bytes]:
        """Run commands in order; return one raw RESP2 reply for each."""
        return [self._said(command) for command in commands]

    def _said(self, command: list[bytes]) -> bytes:
        self.node.connections.submit(self.peer, [command], None)
        for _ in range(4):
            self.node.turn()
            self.node.end_round()
            self.node.commit()
        [reply] = self.peer.taken()
        return encode_reply(reply)


@pytest.mark.parametrize("path", scripts_in(SESSIONS))
def test_connection_commands_return_replies_recorded_in_transcript_files(path: Path) -> None:
    steps = possible(steps_of(path.read_text()), TABLE)
    for step, reply in zip(steps, replies_to(steps, Talk()), strict=True):
        assert reply == step.expected, f"{path.name}:{step.line_number}"


@pytest.mark.parametrize("path", scripts_in(SESSIONS, for_their_servers=True))
def test_real_redis_returns_replies_recorded_in_transcripts_of_connection_commands(path: Path) -> None:
    steps = steps_of(path.read_text())
    with Oracle(server=server_of(path)) as oracle:
        for step, reply in zip(steps, replies_to(steps, oracle), strict=True):
            assert reply == step.expected or step.since > oracle.version, f"{path.name}:{step.line_number}"


def exec_of(node: FakeNode, peer: Peer, *lines: str) -> Reply:
    """Run a transaction, which must be queued, and return EXEC's reply."""
    *queued, reply = node.run(peer, "MULTI", *lines, "EXEC")
    assert texts(queued) == ["OK"] + [QUEUED] * len(lines)
    return reply


def test_transaction_is_logged_as_one_command(node: FakeNode, peer: Peer) -> None:
    assert texts(node.run(peer, "MULTI", "SET k 1", "INCR k", "GET k", "EXEC")) == [
        "OK", QUEUED, QUEUED, QUEUED, [OK, 2, b"2"],
    ]  # fmt: skip
    [payload] = node.payloads()
    assert payload.startswith(b"*12\r\n$18\r\nREDAN.EXEC.GROWING\r\n$0\r\n\r\n$1\r\n3\r\n$3\r\nSET\r\n")


@pytest.mark.parametrize(
    "lines",
    [
        ["SET k 1", "SET k 22"],
        ["SET k *3\r\n$3\r\nSET\r\n", "SET j 1"],
        ["SET k *3\r\n$3\r\nSET\r\n", "GET k"],
        ["SET k 1", "MSET a 1 b 2 c 3 d 4 e 5"],
        ["set k 1", "set j 2"],
        ["SET k 1", "INCR k"],
        ["SET k 1 EX 100", "SET j 2"],
        ["GET k", "GET j"],
        ["SET k 1", "CLIENT GETNAME"],
        ["SET k 1", "SET j"],
        ["MSET k 1 j 2", "MSET k 2"],
    ],
)
def test_transaction_has_same_replies_and_log_entry_whether_pipelined_or_not(lines: list[str]) -> None:
    commands = [line.encode().split(b" ") for line in ("MULTI", *lines, "EXEC")]
    nodes = FakeNode(), FakeNode()
    replies = []
    for node, pieces in zip(nodes, ([commands], [[command] for command in commands]), strict=True):
        peer = node.peer()
        for piece in pieces:
            node.connections.submit(peer, piece, encode_commands(piece))
            settle(node)
        replies.append(peer.taken())
    assert texts(replies[0]) == texts(replies[1])
    assert nodes[0].payloads() == nodes[1].payloads()
    assert nodes[0].machine.is_equal(nodes[1].machine)
    assert nodes[0].stats.commands_processed == nodes[1].stats.commands_processed


def settle(node: FakeNode) -> None:
    for _ in range(3):
        node.turn()
        node.commit()


def test_transaction_sent_command_by_command_runs_only_at_exec(node: FakeNode, peer: Peer) -> None:
    for line, reply in (("MULTI", "OK"), ("SET k 1", QUEUED), ("GET k", QUEUED)):
        assert texts(node.run(peer, line)) == [reply]
    other = node.peer()
    assert node.run(other, "GET k") == [None], "nothing runs before EXEC"
    assert node.run(peer, "EXEC") == [[OK, b"1"]]


def test_pipelined_transactions_share_one_log_entry(node: FakeNode, peer: Peer) -> None:
    node.send(peer, "SET k 1", "MULTI", "INCR k", "EXEC", "INCR k", "MULTI", "INCR k", "EXEC", "GET k")
    node.turn()
    assert len(node.driver.log) == 1
    node.commit()
    assert texts(peer.taken()) == ["OK", "OK", QUEUED, [2], 3, "OK", QUEUED, [4], b"4"]


def test_read_only_transaction_is_not_written_to_log(node: FakeNode, peer: Peer) -> None:
    node.run(peer, "MSET a 1 b 2")
    before = len(node.driver.log)
    assert exec_of(node, peer, "GET a", "GET b", "PING", "KEYS *") == [b"1", b"2", PONG, [b"b", b"a"]]
    assert len(node.driver.log) == before


def test_runtime_error_in_transaction_affects_only_its_own_command(node: FakeNode, peer: Peer) -> None:
    reply = exec_of(node, peer, "SET k text", "INCR k", "SETBIT k x 1", "SET j 1")
    assert isinstance(reply, list)
    assert texts(reply) == [
        "OK", "ERR value is not an integer or out of range", "ERR bit offset is not an integer or out of range", "OK",
    ]  # fmt: skip


@pytest.mark.parametrize(
    "line",
    ["NOSUCH a", "SET k", "OBJECT NOSUCH k", "SAVE", "SHUTDOWN", "SET " + "k" * 300 + " v"],
)
def test_command_rejected_while_queueing_aborts_transaction(line: str) -> None:
    node = FakeNode(key_bytes_max=256)
    peer = node.peer()
    replies = texts(node.run(peer, "MULTI", "SET k 1", line, "SET k 2", "EXEC", "EXISTS k"))
    assert str(replies[2]).startswith("ERR ")
    assert [replies[1], *replies[3:]] == [QUEUED, QUEUED, ABORTED, 0]


def test_misplaced_multi_exec_or_discard_does_not_abort_transaction(node: FakeNode, peer: Peer) -> None:
    assert texts(node.run(peer, "EXEC", "DISCARD", "MULTI", "MULTI", "SET k 1", "EXEC")) == [
        "ERR EXEC without MULTI", "ERR DISCARD without MULTI", "OK", "ERR MULTI calls can not be nested", QUEUED,
        [OK],
    ]  # fmt: skip


@pytest.mark.parametrize("end", ["DISCARD", "RESET"])
def test_discard_and_reset_drop_queued_commands(node: FakeNode, peer: Peer, end: str) -> None:
    node.run(peer, "MULTI", "SET k 1", end)
    assert node.run(peer, "EXISTS k") == [0]


def test_transaction_reports_oom_both_when_queueing_and_at_exec(node: FakeNode, peer: Peer) -> None:
    short = "OOM command not allowed when used memory > 'maxmemory'."
    node.run(peer, "SET j 1", "MULTI", "SET k 1")
    node.run(node.peer(), "CONFIG SET maxmemory 1")
    assert texts(node.run(peer, "EXEC")) == [f"EXECABORT Transaction discarded because of: {short}"]
    assert texts(node.run(peer, "MULTI", "SET k 1", "DEL k", "EXEC")) == ["OK", f"{short}", QUEUED, ABORTED]
    assert exec_of(node, peer, "DEL k", "GET k") == [0, None]


def test_transaction_is_aborted_if_its_commands_together_exceed_value_size_limit() -> None:
    node = FakeNode(value_bytes_max=1024, key_bytes_max=256)
    peer = node.peer()
    long = "x" * 600
    replies = texts(node.run(peer, "MULTI", f"SET k {long}", f"APPEND k {long}", "EXEC", "EXISTS k"))
    assert replies[1:3] == [QUEUED, QUEUED]
    assert str(replies[3]).startswith("EXECABORT Transaction discarded because of: string exceeds maximum allowed size")
    assert replies[4] == 0
    assert exec_of(node, peer, "SETRANGE k 500 x", "APPEND k " + "x" * 400) == [501, 901]


def test_transaction_too_large_to_replicate_is_aborted(monkeypatch: pytest.MonkeyPatch) -> None:
    for module in ("admission.entry_sizes", "admission.shortcuts"):
        monkeypatch.setattr(f"kvservice.dispatch.{module}.CARRIED_BYTES_MAX", 1000)
    monkeypatch.setattr("kvservice.dispatch.admission.entry_sizes.COMMAND_OVERHEAD_BYTES", 0)
    node = FakeNode(value_bytes_max=1024, key_bytes_max=256)
    node.driver.is_sole_voter = False
    peer = node.peer()
    lines = [f"SET k{number} {'v' * 300}" for number in range(4)]
    for pieces in ([lines], [[line] for line in lines]):
        replies = texts(node.run(peer, "MULTI"))
        for piece in pieces:
            replies += texts(node.run(peer, *piece))
        [reply] = texts(node.run(peer, "EXEC"))
        assert replies == ["OK", *[QUEUED] * 4]
        assert str(reply).startswith("EXECABORT Transaction discarded because of: 'exec' is 12")
        assert str(reply).endswith("and a cluster takes commands of at most 1024 bytes (value-bytes-max)")
    assert node.payloads() == []


def test_connection_commands_in_transaction_reply_in_order(node: FakeNode, peer: Peer) -> None:
    reply = exec_of(node, peer, "SET k 0", "CLIENT SETNAME me", "SELECT 3", "SET k 3", "CLIENT GETNAME", "SELECT 99")
    assert isinstance(reply, list)
    assert texts(reply) == ["OK", "OK", "OK", "OK", b"me", "ERR DB index is out of range"]
    assert peer.db == 3
    assert node.run(peer, "GET k", "SELECT 0", "GET k") == [b"3", OK, b"0"]


def test_transaction_with_only_unreplicated_commands_is_not_written_to_log(node: FakeNode, peer: Peer) -> None:
    assert texts(node.run(peer, "MULTI", "CLIENT GETNAME", "EXEC", "MULTI", "EXEC")) == [
        "OK", QUEUED, [None], "OK", [],
    ]  # fmt: skip
    assert node.driver.log == []


def test_hello_in_transaction_replies_in_order_and_switches_protocol(node: FakeNode, peer: Peer) -> None:
    reply = exec_of(node, peer, "GET k", "HELLO 3")
    assert isinstance(reply, list)
    assert isinstance(reply[1], dict)
    assert peer.protocol == 3


def test_transaction_that_may_have_been_applied_returns_single_error_for_exec(node: FakeNode, peer: Peer) -> None:
    node.send(peer, "MULTI", "INCR k", "INCR k", "EXEC")
    node.turn()
    node.refuse(OutcomeUnknown(1, 1, "lost"))
    node.turn()
    replies = texts(peer.taken())
    assert replies[:3] == ["OK", QUEUED, QUEUED]
    assert str(replies[3]).startswith("UNKNOWN ")
    assert len(replies) == 4


def test_client_pause_write_delays_exec_but_not_queueing(node: FakeNode, peer: Peer) -> None:
    node.run(peer, "CLIENT PAUSE 100000 WRITE")
    assert texts(node.run(peer, "MULTI", "INCR k")) == ["OK", QUEUED]
    assert node.run(peer, "EXEC", "INCR k") == []
    assert node.run(node.peer(), "CLIENT UNPAUSE") == [OK]
    node.turn()
    node.commit()
    assert peer.taken() == [[1], 2]


def test_replica_replaying_transactions_reaches_same_state(node: FakeNode, peer: Peer) -> None:
    exec_of(node, peer, "SET k text", "INCR k", "DBSIZE", "RANDOMKEY", "SET j 1", "SET i 2")
    exec_of(node, peer, "SET a 1", "SET b 2")
    mirror = Machine(node.machine.table, 16, node.machine.context._random_source_for)
    for entry in node.driver.log:
        mirror.begin_entry(entry.index, entry.term, entry.stamp_ms, entry.payload)
        mirror.replay(entry.payload)
        mirror.end_entry()
    assert mirror.is_equal(node.machine)
    assert [dict(one.items()) for one in mirror.databases] == [dict(one.items()) for one in node.machine.databases]


def test_commandstats_count_each_command_of_transaction(node: FakeNode, peer: Peer) -> None:
    exec_of(node, peer, "SET a 1", "SET b 1", "INCR b", "LCS a b LEN")
    counts = {spec.name: stats.calls for spec, stats in node.stats.public_commands()}
    assert counts == {"multi": 1, "exec": 1, "set": 2, "incr": 1, "lcs": 1}


def test_client_list_shows_queued_transaction_commands(node: FakeNode, peer: Peer) -> None:
    node.run(peer, "MULTI", "SET k 1", "GET k")
    [listed] = node.run(node.peer(), "CLIENT LIST")
    assert isinstance(listed, Verbatim)
    [line] = [line for line in listed.text.splitlines() if b"id=%d " % peer.id in line]
    assert b" multi=2 " in line
    assert b" multi-mem=0 " not in line
    assert b" flags=x " in line


def test_only_the_leader_counts_errors_inside_forwarded_transaction() -> None:
    cluster = cluster_led_by_n1()
    follower = cluster.nodes["n2"]
    follower.send(follower.peer(), "MULTI", "APPEND k text", "INCR k", "EXEC")
    cluster.settle()
    leader = cluster.nodes["n1"]
    assert (leader.stats.errors, follower.stats.errors) == ({"ERR": 1}, {})
    assert [spec.name for spec, counts in leader.stats.public_commands() if counts.failed] == ["incr"]
