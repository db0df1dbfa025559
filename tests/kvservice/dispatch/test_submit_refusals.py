"""Tests of which commands are rejected before they run, with which error, and that replies stay in order."""

from __future__ import annotations

import pytest

from kvservice.commands.base.arguments import BAD_BIT_OFFSET, TOO_LONG
from kvservice.errors import Loading
from kvservice.node.commands.registry import TABLE
from kvservice.protocol.reply import OK, ErrorReply, Pending
from kvservice.protocol.table import CommandSpec, flags
from kvservice.state_machine.machine import Machine
from replication.feature_level import LEVEL_4, NEWEST_LEVEL, OLDEST_LEVEL
from tests.kvservice.fake_node import Bench, Peer, resp, texts


def test_errors_of_invalid_commands_keep_their_position_in_pipeline() -> None:
    bench = Bench()
    peer = bench.peer()
    replies = bench.run(peer, "SET k 1", "NONSENSE a b", "GET", "INCR k", "CONFIG NONE", "SET k", "GET k")
    assert texts(replies) == [
        "OK",
        "ERR unknown command 'NONSENSE', with args beginning with: 'a' 'b' ",
        "ERR wrong number of arguments for 'get' command",
        2,
        "ERR unknown subcommand 'NONE'. Try CONFIG HELP.",
        "ERR wrong number of arguments for 'set' command",
        b"2",
    ]
    assert bench.payloads() == [resp("SET k 1", "INCR k")]


def test_loading_node_returns_loading_error_and_proposes_nothing() -> None:
    bench = Bench()
    bench.replica.status.refusal = Loading()
    peer = bench.peer()
    replies = texts(bench.run(peer, "SET k 1", "GET k", "PING"))
    assert [str(reply).split(" ")[0] for reply in replies] == ["LOADING"] * 3
    assert texts(bench.run(peer, "ECHO x", "CLIENT SETNAME me")) == [b"x", "OK"]
    assert bench.node.log == []


def test_node_shutting_down_rejects_new_writes_and_finishes_proposed_ones() -> None:
    bench = Bench()
    peer = bench.peer()
    bench.send(peer, "SET k 1")
    bench.turn()
    bench.replica.drain()
    [first, second] = bench.run(peer, "SET k 2")
    assert first == OK
    assert isinstance(second, ErrorReply)
    assert second.cause.reason == "SHUTTING_DOWN"
    assert len([*filter(None, bench.payloads())]) == 1


def test_stopped_node_rejects_commands_with_shutting_down() -> None:
    bench = Bench()
    peer = bench.peer()
    bench.node.is_stopped = True
    [first, second] = bench.run(peer, "SET k 1", "GET k")
    assert isinstance(first, ErrorReply)
    assert first.cause.reason == "SHUTTING_DOWN"
    assert second == first
    assert peer.pending == 0


def test_requirepass_rejects_commands_with_noauth_until_auth_succeeds() -> None:
    bench = Bench(requirepass="secret")
    peer = bench.peer()
    asked = "NOAUTH Authentication required."
    assert texts(bench.run(peer, "GET k", "SET k 1", "PING", "CONFIG GET x")) == [asked] * 4
    assert bench.node.log == []
    [wrong] = texts(bench.run(peer, "AUTH wrong"))
    assert str(wrong).startswith("WRONGPASS ")
    assert texts(bench.run(peer, "GET k")) == [asked]
    assert texts(bench.run(peer, "AUTH secret", "SET k 1", "GET k")) == ["OK", "OK", b"1"]


def test_key_size_limit_rejects_long_keys_but_not_long_values() -> None:
    bench = Bench(key_bytes_max=8)
    peer = bench.peer()
    long = "k" * 9
    refused = "ERR key is 9 bytes long, allowed are 0..8 (key-bytes-max)"
    assert texts(bench.run(peer, f"SET {long} v", f"GET {long}", f"SET k {long}", f"MSET a b {long} d")) == [
        refused, refused, "OK", refused,
    ]  # fmt: skip
    assert texts(bench.run(peer, f"SET {long} v")) == [refused]
    assert texts(bench.run(peer, f"SET k {long}")) == ["OK"]
    assert texts(bench.run(peer, "SET kkkkkkkk v")) == ["OK"]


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
    bench = Bench(value_bytes_max=1024, key_bytes_max=100)
    peer = bench.peer()
    bench.run(peer, "SET k " + "v" * 1020)
    assert bench.run(peer, fits) == [answer]
    proposed = bench.payloads()
    assert texts(bench.run(peer, grows)) == [f"ERR {says}"]
    assert bench.payloads() == proposed


def test_value_size_limit_ignores_length_of_expired_value() -> None:
    bench = Bench(value_bytes_max=1024, key_bytes_max=100)
    peer = bench.peer()
    bench.run(peer, "SET k " + "v" * 1024 + " PX 5")
    bench.replica.runner.wall_clock_ms = lambda: bench.replica.runner.stamp_ms + 5
    bench.send(peer, "APPEND k x")
    bench.turn()
    assert bench.payloads()[1:] == [resp("APPEND k x")]


def test_disk_backlog_rejects_writes_as_overloaded_but_serves_reads() -> None:
    bench = Bench()
    peer = bench.peer()
    bench.node.bytes_pending = 1 << 40
    [refused, read] = bench.run(peer, "SET k 1", "GET k")
    assert isinstance(refused, ErrorReply)
    assert refused.cause.reason == "OVERLOADED"
    assert read is None
    bench.node.bytes_pending = 0
    assert bench.run(peer, "SET k 1") == [OK]


def test_queued_commands_of_disconnected_client_are_not_proposed() -> None:
    bench = Bench()
    peer = bench.peer()
    bench.send(peer, "SET k 1", "CLIENT ID", "SET k 2")
    bench.turn()
    peer.close()
    bench.commit()
    bench.turn()
    assert len(bench.node.log) == 1


def test_internal_error_in_server_command_returns_error_and_connection_continues(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    bench = Bench()
    seen: list[str] = []
    bench.machine.on_defect = lambda spec, error: seen.append(f"{spec.name}: {error}")

    def broken() -> Pending:
        raise ZeroDivisionError("oops")

    bench.replica.this_node.save = broken
    peer: Peer = bench.peer()
    assert texts(bench.run(peer, "SAVE", "ECHO on")) == [
        "UNKNOWN internal error in 'save': ZeroDivisionError; the command may have been applied",
        b"on",
    ]
    assert seen == ["save: oops"]


def test_config_set_notifies_configuration_listeners() -> None:
    bench = Bench()
    told: list[frozenset[str]] = []
    bench.replica.this_node.on_config_changed.append(told.append)
    assert bench.run(bench.peer(), "CONFIG SET maxmemory 1mb") == [OK]
    assert told == [frozenset({"maxmemory"})]


def test_quit_closes_connection_after_earlier_replies_and_drops_later_commands() -> None:
    bench = Bench()
    peer = bench.peer()
    assert texts(bench.run(peer, "SET k 1", "QUIT", "SET k 2")) == ["OK", "OK"]
    assert peer.is_closed
    assert len(bench.node.log) == 1


def test_shutdown_command_asks_process_to_stop() -> None:
    bench = Bench()
    asked: list[bool] = []
    bench.replica.this_node.shutdown = lambda: asked.append(True)
    bench.run(bench.peer(), "SHUTDOWN")
    assert asked == [True]


EXEC_ABORT = (
    "EXECABORT Transaction discarded because of: 'redan.exec.growing' needs every member of the cluster to run a newer "
    "version; upgrade the older members first"
)


@pytest.mark.parametrize("in_pieces", [False, True])
def test_transaction_is_aborted_at_oldest_feature_level(monkeypatch: pytest.MonkeyPatch, *, in_pieces: bool) -> None:
    monkeypatch.setattr(Machine, "level", OLDEST_LEVEL)
    bench = Bench()
    peer = bench.peer()
    lines = ["INCR seen", "MULTI", "INCR paid", "GET seen", "CONFIG RESETSTAT", "EXEC", "EXISTS paid"]
    chunks = [[line] for line in lines] if in_pieces else [lines]
    replies = [reply for chunk in chunks for reply in bench.run(peer, *chunk)]
    assert texts(replies) == [1, "OK", "QUEUED", "QUEUED", "QUEUED", EXEC_ABORT, 0]
    assert bench.payloads() == [resp("INCR seen")]


def test_command_too_large_to_replicate_is_rejected_until_cluster_is_upgraded(monkeypatch: pytest.MonkeyPatch) -> None:
    for module in ("entry_sizes", "connections"):
        monkeypatch.setattr(f"kvservice.dispatch.{module}.CARRIED_BYTES_MAX", 1000)
    bench = Bench(key_bytes_max=900)
    peer = bench.peer()
    long, many = "SET k " + "v" * 1000, "DEL" + " key" * 400
    assert texts(bench.run(peer, long)) == ["OK"], "one node alone takes it"
    bench.node.is_sole_voter, bench.machine.reported_level = False, LEVEL_4
    proposed = bench.payloads()
    for line, size in ((long, 1004), (many, 1203), ("MGET" + " key" * 400, 1204)):
        name = line.split()[0].lower()
        answer = f"ERR '{name}' is {size} bytes long, and a cluster takes commands of at most 1000 bytes"
        assert texts(bench.run(peer, line)) == [f"{answer} until every member is upgraded"]
    assert bench.payloads() == proposed
    bench.machine.reported_level = NEWEST_LEVEL
    assert texts(bench.run(peer, long)) == ["OK"]


def test_command_above_cluster_feature_level_is_rejected_and_never_proposed(monkeypatch: pytest.MonkeyPatch) -> None:
    spec = CommandSpec("newer", lambda _context, _args: OK, 1, flags("write"), level=NEWEST_LEVEL)
    monkeypatch.setitem(TABLE.by_name, b"NEWER", spec)
    bench = Bench()
    bench.machine.reported_level = OLDEST_LEVEL
    peer = bench.peer()
    refusal = "ERR 'newer' needs every member of the cluster to run a newer version; upgrade the older members first"
    assert texts(bench.run(peer, "NEWER")) == [refusal]
    bench.replica.status.refusal = Loading()
    assert texts(bench.run(peer, "UNWATCH")) == [Loading().line], "the level may rise before the node serves"
    bench.replica.status.refusal = None
    assert texts(bench.run(peer, "NEWER", "SET k 1")) == [refusal, "OK"]
    assert bench.payloads() == [resp("SET k 1")]
    bench.machine.reported_level = NEWEST_LEVEL
    assert texts(bench.run(peer, "NEWER")) == ["OK"]
