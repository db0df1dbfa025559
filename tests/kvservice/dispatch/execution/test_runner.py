"""Tests of the statistics of executed commands, and of applying entries that this process did not propose."""

from __future__ import annotations

import pytest

from kvservice.keyspace.expiry import expire_slice
from kvservice.node.commands.registry import TABLE
from kvservice.protocol.reply import OK, ErrorReply
from kvservice.protocol.table import Args
from kvservice.state_machine.tables.registry import FeatureLevel
from replication.core.messages import Entry, EntryKind
from replication.feature_level import NEWEST_LEVEL
from tests.kvservice.fake_node import START_MS, FakeNode, resp


def counted(node: FakeNode, name: str) -> tuple[int, int, int]:
    """Return calls, rejections and failures of a command."""
    stats = node.stats.commands.get(TABLE.by_name[name.upper().encode()])
    return (stats.calls, stats.rejected, stats.failed) if stats is not None else (0, 0, 0)


def test_commandstats_count_each_command_once_on_every_execution_path() -> None:
    node = FakeNode()
    peer = node.peer()
    node.run(peer, *(["SET k 1"] * 50))
    node.run(peer, "SET k 1", "GET k", "INCR k", "GET k", "STRLEN k")
    node.run(peer, *(["GET k"] * 10))
    node.run(peer, "GET", "APPEND k", "SET k x", "INCR k", "INCR k")
    assert counted(node, "set") == (52, 0, 0)
    assert counted(node, "get") == (12, 1, 0)
    assert counted(node, "incr") == (3, 0, 2)
    assert counted(node, "append") == (0, 1, 0)


@pytest.mark.parametrize("last", ["SET c 3", "SET c 3 EX 100", "SET c 3 GET", "GETSET c 3", "APPEND c 3", "GET c"])
def test_clients_sharing_log_entry_receive_their_own_replies_in_order(last: str) -> None:
    node = FakeNode()
    first, second, third = peers = [node.peer() for _ in range(3)]
    node.run(first, "SET a 0")
    node.send(first, "SET a 1", "SET b 1")
    node.send(second, "SET a 2")
    node.send(third, last)
    node.send(first, "SET b 4")
    node.turn()
    node.commit()
    replies = {"GETSET c 3": [None], "SET c 3 GET": [None], "APPEND c 3": [1], "GET c": [None]}.get(last, [OK])
    assert [peer.taken() for peer in peers] == [[OK] * 3, [OK], replies]
    assert node.run(first, "MGET a b c") == [[b"2", b"4", None if last == "GET c" else b"3"]]
    assert counted(node, "set") == (6 if last.startswith("SET") else 5, 0, 0)
    assert len(node.payloads()) == 2


def test_clients_sharing_log_entry_write_to_their_own_databases() -> None:
    node = FakeNode()
    first, second = node.peer(), node.peer()
    node.run(second, "SELECT 1")
    node.send(first, "SET k 1")
    node.send(second, "SET k 2")
    node.turn()
    node.commit()
    assert (first.taken(), second.taken()) == ([OK], [OK])
    assert node.run(first, "GET k") == [b"1"]
    assert node.run(second, "GET k") == [b"2"]


def test_replayed_entries_are_applied_but_not_counted_in_commandstats() -> None:
    node = FakeNode()
    payload = resp("SET k 1", "APPEND k x", "INCR k", "SELECT 2", "SET j 2")
    node.replica.runner.apply(Entry(3, 9, EntryKind.COMMANDS, START_MS, payload), None)
    node.replica.runner.apply(Entry(3, 10, EntryKind.NOOP, START_MS + 5, b""), None)
    assert [database.key_count for database in node.machine.databases[:3]] == [1, 0, 1]
    assert (node.machine.index, node.machine.term) == (10, 3)
    assert node.replica.runner.stamp_ms == START_MS + 5
    assert counted(node, "set") == (0, 0, 0)
    assert node.machine.failures == []
    assert not node.machine.context.applying


def test_log_entry_with_earlier_timestamp_does_not_move_state_machine_clock_back() -> None:
    node = FakeNode()
    node.replica.runner.apply(Entry(1, 1, EntryKind.NOOP, START_MS, b""), None)
    node.replica.runner.apply(Entry(1, 2, EntryKind.NOOP, START_MS - 1000, b""), None)
    assert node.replica.runner.stamp_ms == START_MS


def test_slowlog_with_zero_threshold_records_each_pipelined_command() -> None:
    node = FakeNode(slowlog_log_slower_than=0)
    peer = node.peer()
    node.run(peer, "SET a 1", "SET b 2", "SET c 3")
    node.run(peer, "GET a", "GET b")
    [reply] = node.run(peer, "SLOWLOG LEN")
    assert reply == 5


QUICK = (
    "GET SET SETNX SETEX PSETEX GETSET GETDEL GETEX STRLEN INCR DECR INCRBY DECRBY INCRBYFLOAT EXPIRE PEXPIRE TTL PTTL "
    "PERSIST TYPE RENAME RENAMENX MOVE PING ECHO TIME"
)
LONG = "MGET MSET MSETNX DEL UNLINK EXISTS TOUCH APPEND GETRANGE SUBSTR SETRANGE SETBIT BITFIELD BITFIELD_RO SCAN KEYS"


@pytest.mark.parametrize(("names", "is_quick"), [(QUICK, True), (LONG, False)], ids=["quick", "long"])
def test_only_commands_whose_cost_is_independent_of_data_size_are_flagged_as_quick(names: str, is_quick: bool) -> None:
    assert {name: TABLE.by_name[name.encode()].is_quick for name in names.split()} == dict.fromkeys(
        names.split(), is_quick
    )


def test_every_command_flagged_as_quick_has_constant_complexity() -> None:
    specs = [spec for spec in TABLE.specs if spec.is_data and spec.is_quick]
    assert len(specs) > 20
    assert {spec.name for spec in specs if spec.complexity != "O(1)"} == set()


@pytest.mark.usefixtures("slow_bitcount")
def test_slowlog_records_slow_command_pipelined_among_quick_ones() -> None:
    node = FakeNode(slowlog_log_slower_than=1000)
    peer = node.peer()
    node.run(peer, "SET k x")
    node.run(peer, "SLOWLOG RESET")
    node.run(peer, "GET a", "BITCOUNT k", "GET b", "GET c")
    [entries] = node.run(peer, "SLOWLOG GET")
    assert isinstance(entries, list)
    assert [b"BITCOUNT", b"k"] in [entry[3] for entry in entries if isinstance(entry, list)]


def test_disabled_slowlog_records_nothing() -> None:
    node = FakeNode(slowlog_log_slower_than=-1)
    peer = node.peer()
    node.run(peer, "SET a 1", "GET a")
    assert node.run(peer, "SLOWLOG LEN") == [0]


@pytest.mark.uncompiled
def test_internal_error_in_command_affects_only_its_own_reply(monkeypatch: pytest.MonkeyPatch) -> None:
    node = FakeNode()
    seen: list[str] = []
    node.machine.on_defect = lambda spec, error: seen.append(f"{spec.name}: {error!r}")
    peer = node.peer()

    def broken(*_arguments: object) -> None:
        raise ZeroDivisionError

    with monkeypatch.context() as patch:
        patch.setattr("kvservice.keyspace.database.Database.expiry_of", broken)
        replies = node.run(peer, "SET k 1", "PEXPIRETIME k", "GET k")
    assert replies[0] == OK
    assert isinstance(replies[1], ErrorReply)
    assert replies[1].text == b"ERR internal error in 'pexpiretime': ZeroDivisionError"
    assert replies[2] == b"1"
    assert seen == ["pexpiretime: ZeroDivisionError()"]
    assert counted(node, "pexpiretime") == (1, 0, 1)


def test_executed_reads_and_writes_mark_their_keys_as_accessed() -> None:
    node = FakeNode()
    peer = node.peer()
    touched: list[Args] = []
    node.replica.runner.touch = lambda call: touched.extend(call.commands)
    node.run(peer, "SET a 1", "GET a")
    node.run(peer, "GET a")
    assert [command[0] for command in touched] == [b"SET", b"GET", b"GET"]


@pytest.mark.uncompiled
@pytest.mark.parametrize(("level", "prefix"), [(NEWEST_LEVEL, "UNKNOWN"), (3, "ERR")])
def test_write_interrupted_by_internal_error_is_not_reported_as_success(monkeypatch, level: int, prefix: str) -> None:
    node = FakeNode()
    node.machine.tables.of(FeatureLevel).raise_to(level)
    node.machine.on_defect = lambda _spec, _error: None
    node.run(node.peer(), "SET a 1")
    assert node.machine.context.write_defect_ms == 0
    monkeypatch.setattr("kvservice.keyspace.database.Database.expiry_of", lambda *_arguments: 1 / 0)
    node.run(node.peer(), "PEXPIRETIME a")
    assert node.machine.context.write_defect_ms == 0
    [reply] = node.run(node.peer(), "RENAME a b")
    assert reply.text.decode().startswith(f"{prefix} internal error in 'rename'")
    assert node.machine.context.write_defect_ms == START_MS


def test_removing_key_while_long_write_is_half_applied_raises_assertion_error() -> None:
    node = FakeNode()
    node.run(node.peer(), "SET a 1 PX 10", "RPUSH l x")
    machine, db = node.machine, node.machine.databases[0]
    machine.set_paused(True)
    with pytest.raises(AssertionError, match="while an entry is paused"):
        expire_slice(machine.databases, START_MS + 20, 100)
    with pytest.raises(AssertionError, match="while an entry is paused"):
        db.remove(b"l")
    assert db.key_count == 2
    machine.set_paused(False)
    db.remove(b"l")
    assert db.key_count == 1
