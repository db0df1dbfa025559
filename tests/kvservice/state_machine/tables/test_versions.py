"""Versions of keys: what changes them and what does not, the same on every node, and what is forgotten."""

from __future__ import annotations

import pytest

from kvservice.commands.internal.txn import OTHER_VERSION, VERSION, Comparison, composed
from kvservice.keyspace.expiry import expire_slice
from kvservice.node.commands.registry import TABLE
from kvservice.protocol.reply import ErrorReply, Reply
from kvservice.protocol.table import Args
from kvservice.state_machine.machine import Machine
from kvservice.state_machine.tables import versions
from kvservice.state_machine.tables.versions import KEPT_MS, KEY_BYTES, RENEWED_MS, VersionTable
from tests.kvservice.fake_node import Bench
from tests.kvservice.state_machine.tables.test_cluster_settings import copy_of
from tests.kvservice.state_machine.tables.test_leases import replayed

MAKERS = {
    "string": "SET k 1", "hash": "HSET k f 1", "list": "RPUSH k a b", "set": "SADD k a", "zset": "ZADD k 1 a",
    "stream": "XADD k 1 f v",
}  # fmt: skip
CHANGES = [
    ("string", "SET k 1"),
    ("string", "SET k 2; SET k 1"),
    ("string", "MSET other 1 k 1"),
    ("string", "INCR k; DECR k"),
    ("string", "APPEND k 0"),
    ("string", "SETBIT k 7 0"),
    ("string", "DEL k; SET k 1"),
    ("string", "EXPIRE k 1000"),
    ("string", "RENAME k other; RENAME other k"),
    ("string", "MOVE k 1; SELECT 1; MOVE k 0; SELECT 0"),
    ("string", "SET other 1; COPY other k REPLACE"),
    ("string", "FLUSHALL; SET k 1"),
    ("string", "SWAPDB 0 1; SWAPDB 1 0"),
    ("string", "SELECT 1; SET k 1; SWAPDB 1 0; SELECT 0"),
    ("string", "MULTI; SET k 1; EXEC"),
    ("string", "EVAL redis.call('SET','k','1') 0"),
    ("hash", "HSET k f 2"),
    ("list", "RPUSH k c"),
    ("list", "LPOP k"),
    ("set", "SADD k b"),
    ("zset", "ZINCRBY k 1 a"),
    ("stream", "XADD k 2 f v"),
]


class Reader:
    """A caller inside the node, who may name the commands of nodes."""

    def __init__(self) -> None:
        self.bench = Bench()
        self.bench.replica.runner.wall_clock_ms = lambda: self.bench.node.now_ms
        self.peer = self.bench.peer()
        self.peer.is_trusted = True
        self.table = self.bench.machine.tables.of(VersionTable)

    def run(self, lines: str) -> list[Reply]:
        replies = self.bench.run(self.peer, *lines.split("; "))
        assert not any(isinstance(reply, ErrorReply) for reply in replies), replies
        return replies

    def version(self, key: str = "k", command: str = "REDAN.VERSION.GIVE") -> int:
        [[version, _type]] = self.run(f"{command} {key}")  # type: ignore[misc]
        return version  # type: ignore[return-value]

    def holds(self, version: int, key: bytes = b"k") -> bool:
        """Tell whether a key has a version; the opposite comparison must say the opposite."""
        lines = [b" ".join(txn(word, key, version)).decode() for word in (VERSION, OTHER_VERSION)]
        replies = self.run("; ".join(lines))
        assert replies in ([[1, []], [0, []]], [[0, []], [1, []]])
        return replies[0] == [1, []]


def txn(word: bytes, key: bytes, version: int, *commands: Args) -> Args:
    return composed([Comparison(word, key, b"%d" % version)], [*map(TABLE.spec_for, commands)], commands, [])


def state_of(machine: Machine) -> tuple[int, list[object]]:
    table = machine.tables.of(VersionTable)
    return table.digest, list(table.records())


@pytest.fixture
def reader() -> Reader:
    return Reader()


def test_a_key_that_is_not_there_has_the_version_0_and_takes_no_room(reader: Reader) -> None:
    assert (reader.version(), reader.holds(0), reader.holds(1)) == (0, True, False)
    assert state_of(reader.bench.machine) == (0, [])
    reader.run("SET k v")
    assert not reader.holds(0)


@pytest.mark.parametrize(("kind", "change"), CHANGES)
def test_every_change_makes_the_version_greater_on_every_node(reader: Reader, kind: str, change: str) -> None:
    reader.run(MAKERS[kind])
    before = reader.version()
    assert reader.holds(before)
    index, copy = reader.bench.machine.index, copy_of(reader.bench.machine)
    reader.run(change)
    assert not reader.holds(before)
    assert reader.version() > before
    assert state_of(replayed(reader.bench, copy, index)) == state_of(reader.bench.machine)


@pytest.mark.parametrize(
    "lines",
    ["GET k", "SET other 1; DEL other", "SET k 2 NX", "PERSIST k", "SELECT 1; SET k 1; FLUSHDB; SWAPDB 1 2; SELECT 0"],
)
def test_what_does_not_change_a_key_leaves_its_version(reader: Reader, lines: str) -> None:
    reader.run("SET k 1")
    before = reader.version()
    reader.run(lines)
    assert (reader.holds(before), reader.version(command="REDAN.VERSION"), reader.version()) == (True, before, before)


def test_changes_are_heard_in_every_database_and_beside_a_watch(reader: Reader) -> None:
    reader.run("SET k 1; REDAN.WATCH n1/1/1 watched; REDAN.VERSION.GIVE k; SELECT 1; SET second 1")
    version = reader.version("second")
    index, copy = reader.bench.machine.index, copy_of(reader.bench.machine)
    reader.run("SET second 1; SET second 1; SET k 1")
    assert not reader.holds(version, b"second")
    assert len(reader.table) == 1
    assert state_of(replayed(reader.bench, copy, index)) == state_of(reader.bench.machine)


def test_nodes_that_remove_an_expired_key_at_different_times_have_the_same_versions(reader: Reader) -> None:
    machine = reader.bench.machine
    reader.run("SET k 1 PX 100")
    before = reader.version()
    index, late = machine.index, copy_of(machine)
    reader.bench.node.now_ms += 5_000
    assert (reader.holds(before), reader.holds(0), reader.version()) == (False, True, 0)
    assert expire_slice(machine.databases, machine.clock.stamp_ms, 10)[0] == 1
    assert state_of(replayed(reader.bench, late, index)) == state_of(machine)
    index = machine.index
    reader.run("INCR k")
    assert not reader.holds(before)
    assert reader.version() > before
    assert state_of(replayed(reader.bench, late, index)) == state_of(machine)


def test_a_node_that_is_given_a_snapshot_hears_of_changes(reader: Reader) -> None:
    reader.run("SET k 1")
    version = reader.version()
    other = Bench().machine
    other.replace_by(copy_of(reader.bench.machine))
    assert other.tables.of(VersionTable).keys_in(0)[b"k"].version == version
    reader.run("SET k 1")
    assert not replayed(reader.bench, other, other.index).tables.of(VersionTable).keys_in(0)


def test_a_cluster_that_begins_at_an_old_state_gives_out_no_version_again(reader: Reader) -> None:
    given = []
    for _ in range(2_000):
        given.append(reader.table.give(0, b"k", 5_000))
        reader.table.changed(0, b"k")
    assert given == sorted(set(given))
    assert VersionTable().give(0, b"k", 5_002) > given[-1]


def test_a_version_that_nobody_reads_is_forgotten_and_then_costs_writes_nothing(reader: Reader) -> None:
    database = reader.bench.machine.databases[0]
    reader.run("SET k 1; SET other 1")
    assert database.saver is None
    unread, read = reader.version(), reader.version("other")
    reader.bench.node.now_ms += RENEWED_MS + KEPT_MS - 1
    assert reader.version("other", "REDAN.VERSION") is None
    assert (reader.version("other"), reader.holds(unread)) == (read, True)
    reader.bench.node.now_ms += 1
    reader.run("SET third 1")
    assert (reader.holds(unread), reader.holds(read, b"other")) == (False, True)
    reader.bench.node.now_ms += RENEWED_MS + KEPT_MS
    reader.run("SET third 1")
    assert (database.saver, database.watches) == (None, None)
    assert reader.version() > read


def test_beyond_the_bound_the_longest_unread_goes_on_every_node(
    reader: Reader, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(versions, "BYTES_MAX", 3 * (KEY_BYTES + 1))
    machine = reader.bench.machine
    # The leader meets the databases in another order than a node that loads its snapshot.
    reader.run("SELECT 1; SET a 1; REDAN.VERSION.GIVE a; SELECT 0; MSET b 1 c 1 d 1 e 1")
    given = {key: reader.version(key) for key in "bc"}
    index, copy = machine.index, copy_of(machine)
    reader.bench.node.now_ms += 1
    for key in "bde":
        given[key] = reader.version(key)
        assert state_of(replayed(reader.bench, copy, index)) == state_of(machine)
        index = machine.index
    assert [reader.holds(version, key.encode()) for key, version in given.items()] == [True, False, True, True]
    assert len(reader.table) == 3


@pytest.mark.parametrize(
    ("earlier", "holds"),
    [
        ("redis.call('SET','other',1)", True),
        ("redis.call('SET','k',2)redis.call('SET','k',1)", False),
        ("redis.call('FLUSHALL')redis.call('SET','k',1)", False),
        ("redis.call('SWAPDB',0,1)redis.call('SWAPDB',0,1)", False),
    ],
)
@pytest.mark.parametrize("once", ["", "REDAN.ONCE.SCRIPTED id "])
def test_a_transaction_with_a_script_sees_what_a_script_before_it_on_the_fork_has_changed(
    reader: Reader, earlier: str, once: str, holds: bool
) -> None:
    reader.run("SET k 1")
    version = reader.version()
    entries = len(reader.bench.node.log)
    reader.bench.send(reader.bench.peer(), f"EVAL {earlier} 0")
    script = [b"EVAL", b"return(redis.call('INCR','ran'))", b"0"]
    [reply] = reader.run(once + b" ".join(txn(VERSION, b"k", version, script)).decode())
    assert reply == ([1, [1]] if holds else [0, []])
    assert len(reader.bench.node.log) == entries + 1, "both must have run on one draft"
    assert reader.holds(version) == holds


@pytest.mark.parametrize(
    "records", [[[0, b"k", 1, 1]], [5, [0, b"k", 6, 1]], [5, *[[0, b"k", 5, 1]] * 2], [5, 5], ["5"]]
)
def test_what_no_node_writes_is_refused_in_a_snapshot(records: list[object]) -> None:
    table = VersionTable()
    for record in records[:-1]:
        table.load(record)
    with pytest.raises(ValueError, match="invalid key version"):
        table.load(records[-1])
