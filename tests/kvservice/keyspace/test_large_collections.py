"""Large collections are split into pieces in snapshots, freed incrementally, and compared by content."""

from __future__ import annotations

from collections.abc import Callable
from random import Random
from typing import Any

import msgspec
import pytest

from kvservice.keyspace import lazy_free
from kvservice.keyspace.database import Clock, Database
from kvservice.keyspace.eviction import Evictor
from kvservice.keyspace.expiry import expire_slice
from kvservice.keyspace.key_table import PLACES
from kvservice.keyspace.lazy_free import free_slice, waiting_keys
from kvservice.keyspace.slots import slot_of
from kvservice.keyspace.value_types import content_of, type_of
from kvservice.node.commands.memory import key_bytes
from kvservice.state_machine.same_keys import have_same
from kvservice.state_machine.snapshot import SnapshotDataDamaged, SnapshotLoader, SnapshotWalk
from kvservice.state_machine.snapshot_values import CHUNK_BYTES
from kvservice.state_machine.tables.registry import StateTables
from kvservice.state_machine.tables.request_ids import RequestIdTable
from kvservice.structures import LARGE_BYTES, Collection, Hash, List, Set, SortedSet, Stream
from tests.harness.inprocess import InProcess

COUNT = 5_000
CLASSES = [Hash, List, Set, SortedSet, Stream]


def made(value_class: type[Collection], count: int, text: bytes = b"text") -> Collection:
    names = [b"%s:%d" % (text, number) for number in range(count)]
    if value_class is Stream:
        stream = Stream()
        for number, name in enumerate(names):
            stream.add(number + 1, [b"name", name])
        return stream
    items: list[Any] = names
    if value_class is Hash:
        items = [(name, name) for name in names]
    elif value_class is SortedSet:
        items = [(name, float(count - number)) for number, name in enumerate(names)]
    value = value_class()
    value.extend(items)
    value.encoding = 1
    return value


def first_of(value: Any) -> Any:
    """Return what ``remove`` takes for the first member."""
    match value:
        case List():
            return 0
        case Stream():
            return value.entries.first
        case Set():
            return value.at(0)
    return value.items(0, 1)[0][0]


def fill(db: Database) -> None:
    """Give each type a small and a large key, all in one slot, among strings."""
    db.set(b"{t}first", b"1")
    for value_class in CLASSES:
        name = value_class.__name__.encode()
        db.set(b"{t}small" + name, made(value_class, 3))
        db.set(b"{t}large" + name, made(value_class, COUNT))
        db.set_expiry(b"{t}large" + name, 1 << 50)
    db.set(b"{t}last", b"x")


def chunks_of(walk: SnapshotWalk, budget: int = 500, between: Callable[[], None] = lambda: None) -> list[bytes]:
    chunks: list[bytes] = []
    while (chunk := walk.next_slice(budget)) is not None:
        chunks.append(chunk)
        between()
    return chunks


def loaded(chunks: list[bytes]) -> Database:
    db = Database(0, Clock())
    loader = SnapshotLoader([db], RequestIdTable(), StateTables())
    assert [loader.load(chunk) for chunk in chunks][-1]
    return db


def test_snapshot_saves_large_collections_in_pieces_as_of_its_start(ours: InProcess) -> None:
    db = ours.databases[0]
    fill(db)
    expected = {key: (content_of(value), db.expiry_of(key)) for key, value in db.items()}
    bytes_used = db.bytes_used
    walk = SnapshotWalk(ours.databases[:1])
    db.saver = walk

    def change() -> None:
        for value_class in CLASSES:
            key = b"{t}large" + value_class.__name__.encode()
            value: Any = db.opened(key)
            cost = value.cost
            value.remove(first_of(value))
            db.closed(key, value, cost, 1)

    change()
    chunks = chunks_of(walk, between=change)
    parts = [part for chunk in chunks for part in msgspec.msgpack.decode(chunk, strict=False)[0]]
    assert max(len(other[2][1]) for part in parts for other in part[4] or ()) <= 500
    assert walk.items == len(expected)
    fresh = loaded(chunks)
    assert {key: (content_of(value), fresh.expiry_of(key)) for key, value in fresh.items()} == expected
    assert fresh.table.count_in_slot(slot_of(b"{t}")) == len(expected)
    assert abs(fresh.bytes_used - bytes_used) < bytes_used // 20


def test_snapshot_chunks_of_large_list_are_limited_in_bytes(ours: InProcess) -> None:
    texts = List()
    texts.extend([bytes(50_000)] * 100)
    ours.databases[0].set(b"texts", texts)
    chunks = chunks_of(SnapshotWalk(ours.databases[:1]))
    assert max(map(len, chunks)) < 2 * CHUNK_BYTES + 50_000
    assert loaded(chunks).get(b"texts").items() == texts.items()  # type: ignore[union-attr]


def test_snapshot_loader_rejects_malformed_or_mismatched_piece_of_large_collection() -> None:
    code = type_of(List()).code
    for others in (
        [[b"a", code, [0, [b"x"]]]],
        [[b"b", code, b"no pieces"]],
        [[b"b", code, [0, 7]]],
        [[b"b", code, [-1, []]]],
    ):
        parts = [[0, 7, {b"a": b"text"}, None, None], [0, 7, {others[0][0]: None}, None, others]]
        with pytest.raises(SnapshotDataDamaged):
            loaded([msgspec.msgpack.encode([parts, [], [{0: 1}, None]])])


@pytest.mark.parametrize("value_class", CLASSES)
def test_deleted_overwritten_expired_or_flushed_collection_is_freed_incrementally(
    value_class: type[Collection], ours: InProcess, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(lazy_free, "BLOCKS_A_SLICE", 30)
    db = ours.databases[0]
    whole = made(value_class, COUNT).cost

    def expire() -> None:
        db.set_expiry(b"key", ours.clock.now_ms + 1)
        ours.pass_ms(1_000)
        expire_slice(ours.databases, ours.clock.stamp_ms, 10)

    for drop in (
        lambda: ours.say("DEL key"),
        lambda: ours.say("SET key 1"),
        lambda: ours.say("RENAME other key"),
        lambda: ours.say("COPY other key REPLACE"),
        lambda: ours.say("FLUSHALL"),
        expire,
    ):
        ours.say("SET other 1")
        db.set(b"key", made(value_class, COUNT))
        drop()
        if db.retired:
            while not db.dropped:
                free_slice(ours.databases, 1)
        [dropped] = db.dropped
        assert waiting_keys(ours.databases) >= 1
        assert dropped.cost == whole
        del dropped
        slices = 1
        while free_slice(ours.databases, 10):
            slices += 1
        assert slices > 1
        assert not db.dropped


def test_renamed_large_collection_is_not_freed(ours: InProcess) -> None:
    ours.databases[0].set(b"key", made(Hash, COUNT))
    ours.say("RENAME key other")
    while free_slice(ours.databases, 1_000):
        pass
    assert ours.databases[0].get(b"other").items() == made(Hash, COUNT).items()  # type: ignore[union-attr]


def test_collection_copy_made_for_snapshot_is_freed_lazily(ours: InProcess) -> None:
    db = ours.databases[0]
    db.set(b"key", made(Set, COUNT))
    walk = SnapshotWalk(ours.databases)
    chunks_of(walk)
    assert len(db.dropped) == 1
    while free_slice(ours.databases, 10):
        pass
    assert len(db.get(b"key").items()) == COUNT  # type: ignore[union-attr]


def test_small_collection_is_freed_immediately_on_delete(ours: InProcess) -> None:
    small = made(Hash, 10)
    assert small.cost < LARGE_BYTES
    ours.databases[0].set(b"key", small)
    ours.say("DEL key")
    assert not ours.databases[0].dropped


def test_comparing_two_databases_detects_collection_with_different_content_or_encoding() -> None:
    ours, same, other = (Database(0, Clock()) for _ in range(3))
    fill(ours)
    fill(same)
    fill(other)
    assert have_same(ours, same, 0, PLACES, 0)
    other.get(b"{t}smallSet").put(b"one more")  # type: ignore[union-attr,call-arg]
    assert not have_same(ours, other, 0, PLACES, 0)
    same.get(b"{t}smallList").encoding = 0  # type: ignore[union-attr]
    assert not have_same(ours, same, 0, PLACES, 0)


@pytest.mark.parametrize("value_class", CLASSES)
def test_memory_usage_and_eviction_account_for_collection_size(value_class: type[Collection], ours: InProcess) -> None:
    db, value = ours.databases[0], made(value_class, COUNT)
    db.set(b"key", value)
    assert value.cost < (key_bytes(db, b"key") or 0) < value.cost + 1000
    evictor = Evictor(ours.databases, Random(1).random)
    evictor.configure("allkeys-lru", 5, 0)
    assert evictor.victims(10, 0) == [(0, b"key")]
    assert value.cost < evictor.leaving_bytes < value.cost + 1000
