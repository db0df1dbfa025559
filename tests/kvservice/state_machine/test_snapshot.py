"""A snapshot holds the keyspace as of its start, whatever is written while it is being taken."""

from __future__ import annotations

import random
import tracemalloc
from collections.abc import Callable
from typing import Any

import msgspec
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from kvservice.keyspace.database import Clock, Database, TooFewDatabases
from kvservice.keyspace.expiry import expire_slice
from kvservice.keyspace.key_table import BUCKET_KEYS_MAX, PLACES
from kvservice.keyspace.slots import slot_of
from kvservice.keyspace.value_types import VALUE_TYPES, VALUE_TYPES_BY_CODE, ValueType, register
from kvservice.keyspace.values import Value
from kvservice.state_machine.digest import ChainState
from kvservice.state_machine.same_keys import have_same
from kvservice.state_machine.snapshot import MANY_BUCKETS, SnapshotDataDamaged, SnapshotLoader, SnapshotWalk
from kvservice.state_machine.snapshot_values import CHUNK_BYTES
from kvservice.state_machine.tables.registry import StateTables
from kvservice.state_machine.tables.request_ids import Answer, RequestIdTable
from tests.harness.inprocess import DATABASES, InProcess
from tests.harness.sizes import examples
from tests.harness.work import steps_of

STEPS_MAX = 100_000
State = list[list[tuple[bytes, type, Any, int | None]]]


def state_of(databases: list[Database]) -> State:
    """Return everything that commands can observe, in the order of the names."""
    return [
        [
            (key, type(value), bytes(value) if isinstance(value, bytearray) else value, db.expiry_of(key))
            for key, value in sorted(db.items())
        ]
        for db in databases
    ]


def chunks_of(walk: SnapshotWalk, budget_keys: int = 100, between: Callable[[], None] = lambda: None) -> list[bytes]:
    chunks: list[bytes] = []
    for _ in range(STEPS_MAX):
        chunk = walk.next_slice(budget_keys)
        if chunk is None:
            return chunks
        chunks.append(chunk)
        between()
    raise AssertionError("the walk does not end")


def loaded(chunks: list[bytes], clock: Clock, count: int = DATABASES) -> list[Database]:
    databases = [Database(index, clock) for index in range(count)]
    loader = SnapshotLoader(databases, RequestIdTable(), StateTables())
    assert [loader.load(chunk) for chunk in chunks] == [False] * (len(chunks) - 1) + [True]
    return databases


def write(ours: InProcess, walk: SnapshotWalk | None, line: str) -> None:
    """Run a command as state_machine/machine does while a snapshot walks."""
    args = line.encode().split()
    spec = ours.table.find(args[0])
    if walk is not None and spec is not None:
        for key in spec.keys_of(args):
            walk.save_before(slot_of(key), key)
    ours.run(*args)


def some_keys(ours: InProcess) -> None:
    for line in (
        "SET int 12345", "SET text hello", "SET empty x", "SETRANGE empty 0 y", "APPEND raw abc", "SET dead 1 PX 5",
        "SET soon 1 PX 5000", "SET later 2 EX 100000", "SET {t}1 1", "SET {t}2 2 EX 99", "SET {t}3 3", "SELECT 3",
        "SET other 1", "SET int 7 EX 50", "SELECT 0",
    ):  # fmt: skip
        ours.say(line)


def test_snapshot_of_empty_keyspace_is_one_chunk(ours: InProcess) -> None:
    walk = SnapshotWalk(ours.databases)
    chunks = chunks_of(walk)
    assert len(chunks) == 1
    assert walk.is_finished
    assert state_of(loaded(chunks, ours.clock)) == [[]] * DATABASES


def test_snapshot_round_trip_preserves_values_types_ttls_and_counters(ours: InProcess) -> None:
    some_keys(ours)
    walk = SnapshotWalk(ours.databases)
    databases = loaded(chunks_of(walk), ours.clock)
    assert state_of(databases) == state_of(ours.databases)
    assert walk.items == sum(db.key_count for db in ours.databases)
    for before, after in zip(ours.databases, databases, strict=True):
        assert (after.key_count, after.expiry_count) == (before.key_count, before.expiry_count)
        assert after.bytes_used == before.bytes_used


def test_keys_loaded_from_snapshot_are_actively_expired(ours: InProcess) -> None:
    some_keys(ours)
    ours.databases[:] = loaded(chunks_of(SnapshotWalk(ours.databases)), ours.clock)
    ours.context.db = ours.databases[0]
    ours.pass_ms(10_000)
    assert expire_slice(ours.databases, ours.clock.stamp_ms, 100) == (2, False)
    assert ours.say("EXISTS dead soon later") == 1


def test_snapshot_splits_large_slot_into_chunks(ours: InProcess) -> None:
    for number in range(10_000):
        ours.run(b"SET", b"{tag}%d" % number, b"%d" % number, b"PX", b"%d" % (1000 + number))
    chunks = chunks_of(SnapshotWalk(ours.databases), 500)
    assert len(chunks) > 15
    assert state_of(loaded(chunks, ours.clock)) == state_of(ours.databases)


@pytest.mark.parametrize("budget", [1, 7, 1000])
def test_snapshot_keeps_each_expiry_time_with_its_key_in_a_bucket_of_mixed_values(ours: InProcess, budget: int) -> None:
    items = [b"%0100d" % number for number in range(1000)]
    kinds = (
        [b"SET", b"1"],
        [b"SET", bytes(300)],
        [b"HSET", b"f", b"v"],
        [b"RPUSH", *items],
        [b"SET", bytes(99_000)],
    )
    for number in range(60):
        key = b"{t}%d" % number + bytes(300) * (number % 7 == 0)
        name, *rest = kinds[number % len(kinds)]
        ours.run(name, key, *rest)
        if number % 3:
            ours.run(b"EXPIRE", key, b"%d" % (100 + number))
    db = ours.databases[0]
    copy = loaded(chunks_of(SnapshotWalk(ours.databases), budget), ours.clock)[0]
    assert copy.key_count == 60
    assert have_same(db, copy, 0, PLACES, 0)


def growth_by_writes(walk: SnapshotWalk, keys: list[bytes]) -> int:
    """Return how many bytes a walk allocates when all of some keys are about to change."""
    tracemalloc.start()
    try:
        for key in keys:
            walk.save_before(slot_of(key), key)
        return tracemalloc.get_traced_memory()[0]
    finally:
        tracemalloc.stop()


@pytest.mark.parametrize("line", ["SET {} 1", "SET {} 1 EX 100", "SET {} " + "x" * 64, "SET {} " + "x" * 400])
def test_writes_during_snapshot_make_it_keep_less_than_the_keys_take(ours: InProcess, line: str) -> None:
    keys = [b"{%d}key:%08d" % (number % 100, number) for number in range(6000)]
    for key in keys:
        ours.say(line.format(key.decode()))
    assert growth_by_writes(SnapshotWalk(ours.databases), keys) < ours.databases[0].bytes_used


def test_writes_after_a_flush_do_not_make_snapshot_copy_the_flushed_keys(ours: InProcess) -> None:
    keys = [b"key:%d" % number for number in range(5000)]
    for key in keys:
        ours.run(b"SET", key, b"1")
    expected, walk = state_of(ours.databases), SnapshotWalk(ours.databases)
    ours.say("FLUSHALL")
    for key in keys:
        write(ours, walk, f"SET {key.decode()} 2")
    assert walk.items < 2 * MANY_BUCKETS
    assert state_of(loaded(chunks_of(walk), ours.clock)) == expected


def test_snapshot_chunk_size_is_limited_in_bytes(ours: InProcess) -> None:
    for number in range(200):
        ours.run(b"SET", b"{tag}%d" % number, bytes(50_000))
    chunks = chunks_of(SnapshotWalk(ours.databases), 10_000)
    assert max(map(len, chunks)) < 2 * CHUNK_BYTES + 50_000
    assert state_of(loaded(chunks, ours.clock)) == state_of(ours.databases)


LINES = (
    "SET {a} {b}", "DEL {a}", "APPEND {a} xyz", "INCR {a}", "SETRANGE {a} 2 ab", "RENAME {a} {b}",
    "COPY {a} {b} REPLACE",
    "PEXPIRE {a} 5", "PERSIST {a}", "EXPIRE {a} 100", "MOVE {a} 1", "COPY {a} {b} DB 2 REPLACE", "SELECT 1", "SELECT 0",
    "FLUSHDB", "FLUSHALL", "SWAPDB 0 1", "SETBIT {a} 77 1", "MSET {a} 1 {b} 2", "pass", "housekeep",
)  # fmt: skip

ROUNDS = st.lists(
    st.lists(st.tuples(st.sampled_from(LINES), st.integers(0, 15), st.integers(0, 15)), max_size=4),
    min_size=1,
    max_size=20,
)


@pytest.mark.slow
@settings(max_examples=examples(100))
@given(rounds=ROUNDS, seed=st.integers(0, 1_000), budget=st.integers(1, 40))
def test_writes_during_snapshot_do_not_change_its_content(
    rounds: list[list[tuple[str, int, int]]], seed: int, budget: int
) -> None:
    ours = InProcess()
    del ours.databases[3:]
    # Names of neighbouring slots, so that a walk meets some before and some after they are changed.
    names = [b"{%d}k%d" % (number % 11, number) for number in range(16)]
    rng = random.Random(seed)
    for _ in range(40):
        line, a, b = rng.choice(LINES[:12]), rng.randrange(16), rng.randrange(16)
        write(ours, None, line.format(a=names[a].decode(), b=names[b].decode()))
    ours.say("SELECT 0")
    started_ms = ours.clock.stamp_ms
    expected = state_of(ours.databases)
    walk = SnapshotWalk(ours.databases)
    pending = iter(rounds)

    def between() -> None:
        for line, a, b in next(pending, []):
            if line == "pass":
                ours.pass_ms(2)
            elif line == "housekeep":
                expire_slice(ours.databases, ours.clock.stamp_ms, 5)
            else:
                write(ours, walk, line.format(a=names[a].decode(), b=names[b].decode()))

    between()
    chunks = chunks_of(walk, budget * 100, between)
    clock = Clock()
    clock.now_ms = clock.stamp_ms = started_ms
    assert state_of(loaded(chunks, clock, 3)) == expected


def test_in_place_string_change_during_snapshot_is_not_saved(ours: InProcess) -> None:
    ours.say("APPEND a old")
    ours.say("APPEND a !")
    walk = SnapshotWalk(ours.databases)
    write(ours, walk, "SETRANGE a 0 new")
    databases = loaded(chunks_of(walk), ours.clock)
    assert databases[0].get(b"a") == bytearray(b"old!")
    assert ours.say("GET a") == b"new!"


def test_string_loaded_from_snapshot_keeps_raw_encoding_and_can_be_appended_to(ours: InProcess) -> None:
    ours.say("APPEND a 12")
    ours.say("APPEND a 3")
    ours.databases[:] = loaded(chunks_of(SnapshotWalk(ours.databases)), ours.clock)
    ours.context.db = ours.databases[0]
    assert ours.say("OBJECT ENCODING a") == b"raw"
    assert ours.say("APPEND a 4") == 4


class Hash(dict[bytes, bytes]):
    """Stands for a data type to come."""

    cost = 100


def test_snapshot_supports_new_data_type_once_it_is_registered(ours: InProcess) -> None:
    register(Hash, ValueType(b"hash", 200, lambda _value: b"listpack", Hash, dict, Hash))
    try:
        fields = Hash({b"name": b"Ada", b"born": b"1815"})
        value: Value = fields  # type: ignore[assignment]
        ours.context.db.set(b"h", value)
        walk = SnapshotWalk(ours.databases)
        walk.save_before(slot_of(b"h"), b"h")
        fields[b"late"] = b"1"
        assert ours.say("OBJECT ENCODING h") == b"listpack"
        frozen = [part for chunk in chunks_of(walk) for part in msgspec.msgpack.decode(chunk)[0]]
        assert frozen[0][4] == [[b"h", 200, {b"name": b"Ada", b"born": b"1815"}]]
    finally:
        del VALUE_TYPES[Hash], VALUE_TYPES_BY_CODE[200]


def test_snapshot_loader_rejects_truncated_and_malformed_chunks(ours: InProcess) -> None:
    some_keys(ours)
    chunks = chunks_of(SnapshotWalk(ours.databases), 5)
    for size in range(len(chunks[0])):
        with pytest.raises(SnapshotDataDamaged):
            loaded([chunks[0][:size]], ours.clock)
    for wrong in (
        msgspec.msgpack.encode([[[0, 16384, {}, None, None]], None]),
        msgspec.msgpack.encode([[[0, 1, {b"a": None}, None, [[b"a", 99, b""]]]], None]),
        msgspec.msgpack.encode([[[0, 1, {b"a": None}, None, None]], None]),
        msgspec.msgpack.encode([[[0, 1, {b"a": 1, b"b": 2}, [5], None]], None]),
        msgspec.msgpack.encode([[[0, 1, {b"a": 1}, [1 << 63], None]], None]),
        msgspec.msgpack.encode([[[0, 1, {b"a": 1}, None, None]] * 2, None]),
        msgspec.msgpack.encode([[], {0: 1}]),
        msgspec.msgpack.encode([[], [], [{0: 1}, None]]),
        msgspec.msgpack.encode([[], [[b"a", b"", b""]] * 2, None]),
        msgspec.msgpack.encode([[], [], [{}, [1, 2, 3]]]),
        msgspec.msgpack.encode({"no": "chunk"}),
    ):
        with pytest.raises(SnapshotDataDamaged):
            loaded([wrong], ours.clock)


def test_snapshot_loader_error_names_database_that_node_lacks(ours: InProcess) -> None:
    with pytest.raises(TooFewDatabases, match="99"):
        loaded([msgspec.msgpack.encode([[[99, 0, {}, None, None]], None])], ours.clock)


def some_answers(count: int) -> list[Answer]:
    return [Answer(b"id:%d" % number, b"arguments", b"reply:%d" % number) for number in range(count)]


def test_snapshot_restores_idempotency_keys_and_data_checksum(ours: InProcess) -> None:
    some_keys(ours)
    chain = ChainState(1, 2, 3, 4, 5)
    chunks = chunks_of(SnapshotWalk(ours.databases, some_answers(1_000), chain), 100)
    databases, once = [Database(index, Clock()) for index in range(DATABASES)], RequestIdTable()
    loader = SnapshotLoader(databases, once, StateTables())
    for chunk in chunks:
        assert not loader.is_finished
        loader.load(chunk)
    assert loader.is_finished
    assert loader.chain == chain
    assert once.answers() == some_answers(1_000)
    assert state_of(databases) == state_of(ours.databases)


def test_snapshot_writes_idempotency_keys_in_chunks_of_limited_size() -> None:
    answers = [Answer(b"%d" % number, b"", bytes(CHUNK_BYTES // 2)) for number in range(6)]
    chunks = chunks_of(SnapshotWalk([], answers), 100_000)
    assert max(map(len, chunks)) < CHUNK_BYTES + CHUNK_BYTES // 2 + 1_000
    assert max(len(msgspec.msgpack.decode(chunk)[1]) for chunk in chunks_of(SnapshotWalk([], some_answers(90)), 7)) == 7


def test_snapshot_in_format_version_1_is_loaded(ours: InProcess) -> None:
    for number in range(500):
        ours.run(b"SET", b"key:%d" % number, b"1")
    some_keys(ours)
    chunks = [msgspec.msgpack.decode(chunk, strict=False) for chunk in chunks_of(SnapshotWalk(ours.databases), 100)]
    old = [msgspec.msgpack.encode([parts, None if end is None else end[0]]) for parts, _answers, end in chunks]
    databases = [Database(index, Clock()) for index in range(DATABASES)]
    loader = SnapshotLoader(databases, RequestIdTable(), StateTables())
    assert [loader.load(chunk) for chunk in old] == [False] * (len(old) - 1) + [True]
    assert state_of(databases) == state_of(ours.databases)
    assert loader.chain is None


def test_loading_snapshot_checks_item_count_and_checksum_against_its_footer(ours: InProcess) -> None:
    some_keys(ours)
    walk = SnapshotWalk(ours.databases)
    chunks = chunks_of(walk)
    digest = walk.digest.to_bytes(8, "big")

    def loader(count: int) -> SnapshotLoader:
        fresh = SnapshotLoader(
            [Database(index, Clock()) for index in range(DATABASES)], RequestIdTable(), StateTables()
        )
        for chunk in chunks[:count]:
            fresh.load(chunk)
        return fresh

    loader(len(chunks)).check(walk.items, digest)
    for count, items, told in (
        (len(chunks), walk.items + 1, digest),
        (len(chunks), walk.items, bytes(8)),
        (0, 0, bytes(8)),
    ):
        with pytest.raises(SnapshotDataDamaged):
            loader(count).check(items, told)
    with pytest.raises(SnapshotDataDamaged, match="follows"):
        loader(len(chunks)).load(chunks[-1])


def test_snapshot_loader_detects_missing_chunk(ours: InProcess) -> None:
    for number in range(3_000):
        ours.run(b"SET", b"key:%d" % number, b"1")
    chunks = chunks_of(SnapshotWalk(ours.databases), 1_000)
    assert len(chunks) > 3
    with pytest.raises(SnapshotDataDamaged, match="keys of 3000"):
        loaded(chunks[1:], ours.clock)


def test_snapshot_checksum_changes_with_content(ours: InProcess) -> None:
    digests = set[int]()
    for line in ("SET a 1", "SET a 2", "EXPIRE a 100", "DEL a"):
        ours.say(line)
        walk = SnapshotWalk(ours.databases)
        chunks_of(walk)
        digests.add(walk.digest)
    assert len(digests) == 4


@pytest.mark.slow
@pytest.mark.parametrize("count", [1_000, 100_000])
def test_work_per_snapshot_step_is_independent_of_key_count(count: int, ours: InProcess) -> None:
    db, budget_keys = ours.databases[0], 1_000
    for number in range(count):
        db.set(b"key:%012d" % number, bytes(64))
    for number in range(3 * budget_keys):
        db.set(b"{tag}%d" % number, b"1")
    walk = SnapshotWalk(ours.databases)
    for _ in range(STEPS_MAX):
        items = walk.items
        # A bucket takes the same steps for any number of keys, and may bring some keys too many.
        assert steps_of(lambda: walk.next_slice(budget_keys)) < 40 * budget_keys
        assert walk.items - items <= budget_keys + BUCKET_KEYS_MAX
        if walk.is_finished:
            break
    assert walk.items == db.key_count
