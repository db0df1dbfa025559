"""The sorted key index matches ``sorted`` after any commands, even those that run while it is being built."""

from __future__ import annotations

import tracemalloc
from random import Random

import pytest

from kvservice.commands.internal.key_ranges import DELETE_RANGE, first_live
from kvservice.errors import RequestError
from kvservice.keyspace import key_order
from kvservice.keyspace.database import Database
from kvservice.keyspace.expiry import expire_slice
from kvservice.keyspace.key_order import PARTITION_KEYS, KeyOrder, KeyOrderBuilder
from kvservice.keyspace.lazy_free import free_slice, has_pending_frees
from kvservice.keyspace.read_caches import ReadCaches
from kvservice.node.commands.registry import TABLE
from kvservice.protocol.encoding import encode_commands
from kvservice.protocol.table import Args
from kvservice.structures.sorted_keys import unpacked
from tests.kvservice.commands.strategies import EVERY_COMMAND, WIPERS, stores, whole_pool_of
from tests.kvservice.fake_node import START_MS, FakeNode

NAMES = sorted(set(EVERY_COMMAND) - WIPERS)
TURNS = 120


def check(db: Database) -> None:
    """Check that a fully built index has exactly the stored keys."""
    assert isinstance(db.order, KeyOrder)
    stored = list(db.table)
    ordered = [key for block in db.order.blocks for key in unpacked(block)]
    assert ordered == sorted(stored)


def some_commands(rng: Random) -> list[Args]:
    """Return random write commands that could appear in the Raft log."""
    if rng.random() < 0.5:
        name = rng.choice([b"SET", b"DEL"])
        keys = [b"%d" % rng.randrange(400) for _ in range(rng.randrange(1, 90))]
        return [[name, key, b"v"] if name == b"SET" else [name, key] for key in keys]
    if rng.random() < 0.1:
        first, end = sorted([b"%d" % rng.randrange(400), b"%d" % rng.randrange(400)])
        return [[DELETE_RANGE, first, end, b"%d" % rng.randrange(4)]]
    name = rng.choice([*WIPERS, "move", "copy"]) if rng.random() < 0.1 else rng.choice(NAMES)
    known: list[Args] = []
    for command in [*rng.sample(stores(), 5), *rng.sample(whole_pool_of(name), 20)]:
        try:
            spec = TABLE.spec_for(command)
        except RequestError:
            continue
        if spec.is_write and spec.is_data and not spec.is_script and spec.blocking is None:
            known.append(command)
    return known


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(12))
def test_sorted_key_index_matches_stored_keys_after_random_commands(seed: int) -> None:
    rng = Random(seed)
    node = FakeNode()
    machine = node.machine
    for turn in range(1, TURNS):
        for db in machine.databases[:2]:
            if rng.random() < 0.2:
                db.in_order(rng.choice([0, 10, 100, 1_000, 2_000, 10_000]))
            elif rng.random() < 0.02:
                db.drop_order()
        machine.begin_entry(turn, 1, START_MS + 40 * turn, b"")
        machine.replay(encode_commands(some_commands(rng)), rng.randrange(2))
        machine.end_entry()
        if turn % 5 == 0:
            expire_slice(machine.databases, machine.clock.stamp_ms, 7)
        if turn % 10 == 0:
            for db in machine.databases[:2]:
                db.in_order(1_000_000)
                check(db)
    while free_slice(machine.databases, 1_000):
        pass
    assert not any(map(has_pending_frees, machine.databases))


@pytest.mark.parametrize("name", [b"{tag}%d", b"%d"])
def test_sorted_key_index_includes_changes_made_while_it_is_built(name: bytes, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(key_order, "KEYS_LISTED", 50)
    db = FakeNode().machine.databases[0]
    rng = Random(1)
    for number in range(5_000):
        db.set(name % number, 1)
    slices = 0
    while db.in_order(50) is None:
        slices += 1
        for _ in range(3):
            key = name % rng.randrange(7_000)
            if rng.random() < 0.8:
                db.delete(key)
            db.set_until(key, 1, START_MS)
        db.delete(name % rng.randrange(7_000))
    assert slices > 100
    check(db)


def test_sorted_key_index_build_finishes_despite_heavy_writes() -> None:
    db = FakeNode().machine.databases[0]
    for number in range(5_000):
        db.set(b"%d" % number, 1)
    for turn in range(500):
        if db.in_order(100) is not None:
            break
        for number in range(200):
            db.set(b"%d:%d" % (turn, number), 1)
    check(db)


def test_sorted_key_index_is_built_in_small_parts_even_if_keys_are_unevenly_distributed() -> None:
    db = FakeNode().machine.databases[0]
    rng = Random(1)
    for number in range(20_000):
        db.set(b"{tag}%d" % number if number % 2 else b"%d" % int(rng.paretovariate(0.1) * 1000), 1)
    db.in_order()
    assert isinstance(db.order, KeyOrderBuilder)
    while db.order._listed or not db.order._partitions:
        db.in_order(100)
    assert max(map(len, db.order._partitions)) < 8 * PARTITION_KEYS
    db.in_order(1_000_000)
    check(db)


@pytest.mark.parametrize("seed", range(5))
def test_range_lookup_finds_same_keys_with_and_without_sorted_key_index(
    seed: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    rng = Random(seed)
    one, other = FakeNode().machine.databases[0], FakeNode().machine.databases[0]
    for db in (one, other):
        db.clock.now_ms = db.clock.stamp_ms = START_MS
    for _ in range(3_000):
        key = b"%d" % rng.randrange(5_000)
        due_ms = START_MS + rng.randrange(1, 50) if rng.random() < 0.5 else None
        for db in (one, other):
            db.set(key, 1)
            if due_ms is not None:
                db.set_expiry(key, due_ms)
    for db in (one, other):
        db.clock.now_ms = db.clock.stamp_ms = START_MS + 25
    expire_slice([one], START_MS + 25, 10_000)
    monkeypatch.setattr("kvservice.commands.internal.key_ranges.AT_ONCE_KEYS", 1)
    one.in_order(1_000_000)
    for count in (1, 3, 100, 10_000):
        first, end = b"%d" % rng.randrange(5_000), rng.choice([None, b"%d" % rng.randrange(5_000)])
        assert first_live(ReadCaches(), one, first, end, count) == first_live(ReadCaches(), other, first, end, count)
        assert isinstance(other.order, KeyOrderBuilder)


def test_sorted_key_index_is_correct_after_state_machine_is_replaced() -> None:
    ours, fresh, mirror = (FakeNode().machine for _ in range(3))
    for machine, name in ((ours, b"old"), (fresh, b"new"), (mirror, b"newer")):
        machine.databases[0].set(name, 1)
        machine.databases[0].in_order(1_000_000)
    for take_over, other in ((ours.replace_by, fresh), (ours.adopt, mirror)):
        other.databases[0].set(b"newest", 1)
        take_over(other)
        ours.databases[0].in_order(1_000_000)
        check(ours.databases[0])
        assert ours.databases[0].key_count == 2


@pytest.mark.parametrize("key_bytes", [16, 400])
def test_sorted_key_index_takes_less_memory_than_the_keys_also_while_it_is_built(key_bytes: int) -> None:
    db = FakeNode().machine.databases[0]
    for number in range(30_000):
        db.set(b"%0*d" % (key_bytes, number), 1)
    tracemalloc.start()
    try:
        db.in_order(1_000_000)
        _, peak_bytes = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert peak_bytes < 30 * db.key_count < db.bytes_used
    check(db)
