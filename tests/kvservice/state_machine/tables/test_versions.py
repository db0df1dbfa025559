"""Key versions: which commands change them, that all nodes agree on them, and when they are forgotten."""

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
from tests.kvservice.fake_node import FakeNode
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
    """A trusted session inside the node, which may run internal commands."""

    def __init__(self) -> None:
        self.node = FakeNode()
        self.peer = self.node.peer()
        self.peer.is_trusted = True
        self.table = self.node.machine.tables.of(VersionTable)

    def run(self, lines: str) -> list[Reply]:
        replies = self.node.run(self.peer, *lines.split("; "))
        assert not any(isinstance(reply, ErrorReply) for reply in replies), replies
        return replies

    def version(self, key: str = "k", command: str = "REDAN.VERSION.GIVE") -> int:
        [[version, _type]] = self.run(f"{command} {key}")  # type: ignore[misc]
        return version  # type: ignore[return-value]

    def holds(self, version: int, key: bytes = b"k") -> bool:
        """Return whether a key has the given version, and check that the negated comparison agrees."""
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


def test_missing_key_has_version_0_and_nothing_is_stored_for_it(reader: Reader) -> None:
    assert (reader.version(), reader.holds(0), reader.holds(1)) == (0, True, False)
    assert state_of(reader.node.machine) == (0, [])
    reader.run("SET k v")
    assert not reader.holds(0)


@pytest.mark.parametrize(("kind", "change"), CHANGES)
def test_every_key_change_increases_its_version_on_all_nodes(reader: Reader, kind: str, change: str) -> None:
    reader.run(MAKERS[kind])
    before = reader.version()
    assert reader.holds(before)
    index, copy = reader.node.machine.index, copy_of(reader.node.machine)
    reader.run(change)
    assert not reader.holds(before)
    assert reader.version() > before
    assert state_of(replayed(reader.node, copy, index)) == state_of(reader.node.machine)


@pytest.mark.parametrize(
    "lines",
    ["GET k", "SET other 1; DEL other", "SET k 2 NX", "PERSIST k", "SELECT 1; SET k 1; FLUSHDB; SWAPDB 1 2; SELECT 0"],
)
def test_commands_that_do_not_change_a_key_keep_its_version(reader: Reader, lines: str) -> None:
    reader.run("SET k 1")
    before = reader.version()
    reader.run(lines)
    assert (reader.holds(before), reader.version(command="REDAN.VERSION"), reader.version()) == (True, before, before)


def test_write_changes_key_version_in_any_database_even_while_another_key_is_watched(reader: Reader) -> None:
    reader.run("SET k 1; REDAN.WATCH n1/1/1 watched; REDAN.VERSION.GIVE k; SELECT 1; SET second 1")
    version = reader.version("second")
    index, copy = reader.node.machine.index, copy_of(reader.node.machine)
    reader.run("SET second 1; SET second 1; SET k 1")
    assert not reader.holds(version, b"second")
    assert len(reader.table) == 1
    assert state_of(replayed(reader.node, copy, index)) == state_of(reader.node.machine)


def test_key_versions_match_on_nodes_that_remove_expired_key_at_different_times(reader: Reader) -> None:
    machine = reader.node.machine
    reader.run("SET k 1 PX 100")
    before = reader.version()
    index, late = machine.index, copy_of(machine)
    reader.node.driver.now_ms += 5_000
    assert (reader.holds(before), reader.holds(0), reader.version()) == (False, True, 0)
    assert expire_slice(machine.databases, machine.clock.stamp_ms, 10)[0] == 1
    assert state_of(replayed(reader.node, late, index)) == state_of(machine)
    index = machine.index
    reader.run("INCR k")
    assert not reader.holds(before)
    assert reader.version() > before
    assert state_of(replayed(reader.node, late, index)) == state_of(machine)


def test_write_invalidates_key_version_that_was_loaded_from_snapshot(reader: Reader) -> None:
    reader.run("SET k 1")
    version = reader.version()
    other = FakeNode().machine
    other.replace_by(copy_of(reader.node.machine))
    assert other.tables.of(VersionTable).keys_in(0)[b"k"].version == version
    reader.run("SET k 1")
    assert not replayed(reader.node, other, other.index).tables.of(VersionTable).keys_in(0)


def test_cluster_restored_from_old_state_never_reuses_a_key_version(reader: Reader) -> None:
    given = []
    for _ in range(2_000):
        given.append(reader.table.give(0, b"k", 5_000))
        reader.table.changed(0, b"k")
    assert given == sorted(set(given))
    assert VersionTable().give(0, b"k", 5_002) > given[-1]


def test_key_version_is_forgotten_when_nobody_has_read_it_for_a_while(reader: Reader) -> None:
    database = reader.node.machine.databases[0]
    reader.run("SET k 1; SET other 1")
    assert database.saver is None
    unread, read = reader.version(), reader.version("other")
    reader.node.driver.now_ms += RENEWED_MS + KEPT_MS - 1
    assert reader.version("other", "REDAN.VERSION") is None
    assert (reader.version("other"), reader.holds(unread)) == (read, True)
    reader.node.driver.now_ms += 1
    reader.run("SET third 1")
    assert (reader.holds(unread), reader.holds(read, b"other")) == (False, True)
    reader.node.driver.now_ms += RENEWED_MS + KEPT_MS
    reader.run("SET third 1")
    assert (database.saver, database.watches) == (None, None)
    assert reader.version() > read


def test_every_node_forgets_least_recently_read_key_version_when_too_many_are_tracked(
    reader: Reader, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(versions, "BYTES_MAX", 3 * (KEY_BYTES + 1))
    machine = reader.node.machine
    # The leader first uses the databases in a different order than a node that loads its snapshot.
    reader.run("SELECT 1; SET a 1; REDAN.VERSION.GIVE a; SELECT 0; MSET b 1 c 1 d 1 e 1")
    given = {key: reader.version(key) for key in "bc"}
    index, copy = machine.index, copy_of(machine)
    reader.node.driver.now_ms += 1
    for key in "bde":
        given[key] = reader.version(key)
        assert state_of(replayed(reader.node, copy, index)) == state_of(machine)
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
def test_condition_on_key_version_sees_uncommitted_writes_of_preceding_script(
    reader: Reader, earlier: str, once: str, holds: bool
) -> None:
    reader.run("SET k 1")
    version = reader.version()
    entries = len(reader.node.driver.log)
    reader.node.send(reader.node.peer(), f"EVAL {earlier} 0")
    script = [b"EVAL", b"return(redis.call('INCR','ran'))", b"0"]
    [reply] = reader.run(once + b" ".join(txn(VERSION, b"k", version, script)).decode())
    assert reply == ([1, [1]] if holds else [0, []])
    assert len(reader.node.driver.log) == entries + 1, "both must have run on one draft"
    assert reader.holds(version) == holds


@pytest.mark.parametrize(
    "records", [[[0, b"k", 1, 1]], [5, [0, b"k", 6, 1]], [5, *[[0, b"k", 5, 1]] * 2], [5, 5], ["5"]]
)
def test_invalid_key_version_records_in_snapshot_are_rejected(records: list[object]) -> None:
    table = VersionTable()
    for record in records[:-1]:
        table.load(record)
    with pytest.raises(ValueError, match="invalid key version"):
        table.load(records[-1])
