"""Tests of which commands are rejected before they run, with which error, and that replies stay in order."""

from __future__ import annotations

import pytest

from kvservice.commands.base.arguments import BAD_BIT_OFFSET, TOO_LONG
from kvservice.errors import Loading
from kvservice.node.commands.registry import TABLE
from kvservice.protocol.reply import OK, ErrorReply, Pending
from kvservice.protocol.table import CommandSpec, flags
from replication.feature_level import NEWEST_LEVEL, OLDEST_SERVING_LEVEL
from tests.kvservice.fake_node import FakeNode, Peer, resp, texts


def test_errors_of_invalid_commands_keep_their_position_in_pipeline() -> None:
    node = FakeNode()
    peer = node.peer()
    replies = node.run(peer, "SET k 1", "NONSENSE a b", "GET", "INCR k", "CONFIG NONE", "SET k", "GET k")
    assert texts(replies) == [
        "OK",
        "ERR unknown command 'NONSENSE', with args beginning with: 'a' 'b' ",
        "ERR wrong number of arguments for 'get' command",
        2,
        "ERR unknown subcommand 'NONE'. Try CONFIG HELP.",
        "ERR wrong number of arguments for 'set' command",
        b"2",
    ]
    assert node.payloads() == [resp("SET k 1", "INCR k")]


def test_loading_node_returns_loading_error_and_proposes_nothing() -> None:
    node = FakeNode()
    node.replica.status.refusal = Loading()
    peer = node.peer()
    replies = texts(node.run(peer, "SET k 1", "GET k", "PING"))
    assert [str(reply).split(" ")[0] for reply in replies] == ["LOADING"] * 3
    assert texts(node.run(peer, "ECHO x", "CLIENT SETNAME me")) == [b"x", "OK"]
    assert node.driver.log == []


def test_node_shutting_down_rejects_new_writes_and_finishes_proposed_ones() -> None:
    node = FakeNode()
    peer = node.peer()
    node.send(peer, "SET k 1")
    node.turn()
    node.replica.drain.begin()
    [first, second] = node.run(peer, "SET k 2")
    assert first == OK
    assert isinstance(second, ErrorReply)
    assert second.cause.reason == "SHUTTING_DOWN"
    assert len([*filter(None, node.payloads())]) == 1


def test_stopped_node_rejects_commands_with_shutting_down() -> None:
    node = FakeNode()
    peer = node.peer()
    node.driver.is_stopped = True
    [first, second] = node.run(peer, "SET k 1", "GET k")
    assert isinstance(first, ErrorReply)
    assert first.cause.reason == "SHUTTING_DOWN"
    assert second == first
    assert peer.pending == 0


def test_requirepass_rejects_commands_with_noauth_until_auth_succeeds() -> None:
    node = FakeNode(requirepass="secret")
    peer = node.peer()
    asked = "NOAUTH Authentication required."
    assert texts(node.run(peer, "GET k", "SET k 1", "PING", "CONFIG GET x")) == [asked] * 4
    assert node.driver.log == []
    [wrong] = texts(node.run(peer, "AUTH wrong"))
    assert str(wrong).startswith("WRONGPASS ")
    assert texts(node.run(peer, "GET k")) == [asked]
    assert texts(node.run(peer, "AUTH secret", "SET k 1", "GET k")) == ["OK", "OK", b"1"]


def test_key_size_limit_rejects_long_keys_but_not_long_values() -> None:
    node = FakeNode(key_bytes_max=8)
    peer = node.peer()
    long = "k" * 9
    refused = "ERR key is 9 bytes long, allowed are 0..8 (key-bytes-max)"
    assert texts(node.run(peer, f"SET {long} v", f"GET {long}", f"SET k {long}", f"MSET a b {long} d")) == [
        refused, refused, "OK", refused,
    ]  # fmt: skip
    assert texts(node.run(peer, f"SET {long} v")) == [refused]
    assert texts(node.run(peer, f"SET k {long}")) == ["OK"]
    assert texts(node.run(peer, "SET kkkkkkkk v")) == ["OK"]


@pytest.mark.parametrize(
    ("fits", "answer", "grows", "says"),
    [
        ("APPEND k 1234", 1024, "APPEND k x", TOO_LONG),
        ("SETRANGE k 1023 x", 1024, "SETRANGE k 1023 xy", TOO_LONG),
        ("SETRANGE k 0 x", 1020, "SETRANGE new 1024 x", TOO_LONG),
        ("SETBIT k 8191 1", 0, "SETBIT k 8192 1", BAD_BIT_OFFSET),
        ("BITFIELD k SET u8 #1023 1 GET u8 9000", [0, 0], "BITFIELD k SET u8 8185 1", BAD_BIT_OFFSET),
    ],
)
def test_command_that_would_grow_string_beyond_value_size_limit_is_rejected(
    fits: str, answer: object, grows: str, says: str
) -> None:
    node = FakeNode(value_bytes_max=1024, key_bytes_max=100)
    peer = node.peer()
    node.run(peer, "SET k " + "v" * 1020)
    assert node.run(peer, fits) == [answer]
    proposed = node.payloads()
    assert texts(node.run(peer, grows)) == [f"ERR {says}"]
    assert node.payloads() == proposed


def test_value_size_limit_ignores_length_of_expired_value() -> None:
    node = FakeNode(value_bytes_max=1024, key_bytes_max=100)
    peer = node.peer()
    node.run(peer, "SET k " + "v" * 1024 + " PX 5")
    node.replica.runner.wall_clock_ms = lambda: node.replica.runner.stamp_ms + 5
    node.send(peer, "APPEND k x")
    node.turn()
    assert node.payloads()[1:] == [resp("APPEND k x")]


def test_node_whose_disk_falls_behind_rejects_writes_as_overloaded_but_serves_reads() -> None:
    node = FakeNode()
    peer = node.peer()
    node.driver.bytes_pending = 1 << 40
    [refused, read] = node.run(peer, "SET k 1", "GET k")
    assert isinstance(refused, ErrorReply)
    assert refused.cause.reason == "OVERLOADED"
    assert read is None
    node.driver.bytes_pending = 0
    assert node.run(peer, "SET k 1") == [OK]


def test_queued_commands_of_disconnected_client_are_not_proposed() -> None:
    node = FakeNode()
    peer = node.peer()
    node.send(peer, "SET k 1", "CLIENT ID", "SET k 2")
    node.turn()
    peer.close()
    node.commit()
    node.turn()
    assert len(node.driver.log) == 1


def test_internal_error_in_server_command_returns_error_and_connection_continues(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    node = FakeNode()
    seen: list[str] = []
    node.machine.on_defect = lambda spec, error: seen.append(f"{spec.name}: {error}")

    def broken() -> Pending:
        raise ZeroDivisionError("oops")

    node.replica.this_node.save = broken
    peer: Peer = node.peer()
    assert texts(node.run(peer, "SAVE", "ECHO on")) == [
        "UNKNOWN internal error in 'save': ZeroDivisionError; the command may have been applied",
        b"on",
    ]
    assert seen == ["save: oops"]


def test_config_set_notifies_configuration_listeners() -> None:
    node = FakeNode()
    told: list[frozenset[str]] = []
    node.replica.this_node.on_config_changed.append(told.append)
    assert node.run(node.peer(), "CONFIG SET maxmemory 1mb") == [OK]
    assert told == [frozenset({"maxmemory"})]


def test_quit_closes_connection_after_earlier_replies_and_drops_later_commands() -> None:
    node = FakeNode()
    peer = node.peer()
    assert texts(node.run(peer, "SET k 1", "QUIT", "SET k 2")) == ["OK", "OK"]
    assert peer.is_closed
    assert len(node.driver.log) == 1


def test_shutdown_command_asks_process_to_stop() -> None:
    node = FakeNode()
    asked: list[bool] = []
    node.replica.this_node.shutdown = lambda: asked.append(True)
    node.run(node.peer(), "SHUTDOWN")
    assert asked == [True]


EXEC_ABORT = (
    "EXECABORT Transaction discarded because of: 'redan.exec.growing' needs every member of the cluster to run a newer "
    "version; upgrade the older members first"
)


def test_command_too_large_to_replicate_is_rejected_in_a_cluster(monkeypatch: pytest.MonkeyPatch) -> None:
    for module in ("admission.entry_sizes", "admission.shortcuts"):
        monkeypatch.setattr(f"kvservice.dispatch.{module}.CARRIED_BYTES_MAX", 1000)
    monkeypatch.setattr("kvservice.dispatch.admission.entry_sizes.COMMAND_OVERHEAD_BYTES", -24)
    node = FakeNode(key_bytes_max=900, value_bytes_max=1024)
    peer = node.peer()
    long, many = "SET k " + "v" * 1000, "DEL" + " key" * 400
    assert texts(node.run(peer, long)) == ["OK"], "one node alone takes it"
    node.driver.is_sole_voter = False
    proposed = node.payloads()
    for line, size in ((long, 1004), (many, 1203), ("MGET" + " key" * 400, 1204)):
        name = line.split()[0].lower()
        answer = f"ERR '{name}' is {size} bytes long, and a cluster takes commands of at most 1000 bytes"
        assert texts(node.run(peer, line)) == [f"{answer} (value-bytes-max)"]
    assert node.payloads() == proposed


def test_command_unknown_to_older_nodes_is_rejected_and_never_enters_raft_log(monkeypatch: pytest.MonkeyPatch) -> None:
    spec = CommandSpec("newer", lambda _context, _args: OK, 1, flags("write"), level=NEWEST_LEVEL)
    monkeypatch.setitem(TABLE.by_name, b"NEWER", spec)
    node = FakeNode()
    node.machine.reported_level = OLDEST_SERVING_LEVEL
    peer = node.peer()
    refusal = "ERR 'newer' needs every member of the cluster to run a newer version; upgrade the older members first"
    assert texts(node.run(peer, "NEWER")) == [refusal]
    assert texts(node.run(peer, "NEWER", "SET k 1")) == [refusal, "OK"]
    assert node.payloads() == [resp("SET k 1")]
    node.machine.reported_level = NEWEST_LEVEL
    assert texts(node.run(peer, "NEWER")) == ["OK"]


@pytest.mark.parametrize("is_leader", [True, False])
def test_entries_that_wait_for_a_hung_disk_stop_the_reading_of_requests_only_on_the_leader(is_leader: bool) -> None:
    node = FakeNode()
    backpressure, size_bytes = node.replica.backpressure, node.replica.status.log_bytes_max
    node.driver.unsynced_bytes = size_bytes
    backpressure.add(size_bytes, int)
    assert backpressure.is_full
    node.lead("n1" if is_leader else "n2", 2, is_leader=is_leader)
    node.fire_timers()
    assert backpressure.is_full == is_leader
