"""A database's counts of keys, bytes and expiry times match the data that it stores."""

from __future__ import annotations

import random
from collections import Counter

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from kvservice.keyspace.database import Database
from kvservice.keyspace.key_table import BUCKET_KEYS_MAX, CHILDREN_MAX
from kvservice.keyspace.slots import slot_of
from kvservice.keyspace.values import EXPIRY_BYTES, cost_of, key_cost
from kvservice.state_machine.snapshot import SnapshotLoader, SnapshotWalk
from kvservice.state_machine.tables.registry import StateTables
from kvservice.state_machine.tables.request_ids import RequestIdTable
from tests.harness.inprocess import InProcess
from tests.harness.sizes import examples
from tests.harness.stored import stored_items, stored_times

MANY_KEYS = BUCKET_KEYS_MAX * CHILDREN_MAX
"""They need two levels of branches in their slot."""


def check(db: Database) -> None:
    """Raise AssertionError unless the counters match the contents of the table."""
    db.table.check_invariants()
    values = dict(stored_items(db))
    deadlines = stored_times(db)
    assert db.key_count == len(values)
    assert db.expiry_count == len(deadlines)
    assert deadlines.keys() <= values.keys()
    key_bytes = sum(map(key_cost, values))
    assert db.bytes_used == key_bytes + sum(map(cost_of, values.values())) + EXPIRY_BYTES * len(deadlines)


LINES = (
    "SET {a} 1", "SET {a} {b}", "SET {a} x PX 3", "APPEND {a} yz", "INCR {a}", "DEL {a}", "RENAME {a} {b}",
    "PERSIST {a}", "COPY {a} {b} REPLACE", "EXPIRE {a} 9", "PEXPIRE {a} 2", "MOVE {a} 1", "SWAPDB 0 1", "FLUSHDB",
    "GETDEL {a}", "SETRANGE {a} 40 z", "GETEX {a} PX 4", "SETBIT {a} 300 1", "MSET {a} 1 {b} 22", "FLUSHALL",
)  # fmt: skip


@pytest.mark.slow
@settings(max_examples=examples(150))
@given(
    st.lists(st.tuples(st.sampled_from(LINES), st.integers(0, 5), st.integers(0, 5), st.integers(0, 2)), max_size=30)
)
def test_counters_of_keys_ttls_and_bytes_match_database_contents_after_random_commands(
    steps: list[tuple[str, int, int, int]],
) -> None:
    ours = InProcess()
    for line, a, b, passed_ms in steps:
        ours.say(line.format(a=f"key:{a}", b=f"key:{b}"))
        ours.pass_ms(passed_ms)
    for db in ours.databases[:2]:
        check(db)


def test_slot_with_many_keys_stays_consistent_through_writes_deletes_and_swapdb(ours: InProcess) -> None:
    rng, slot = random.Random(1), slot_of(b"{tag}")
    for number in range(MANY_KEYS):
        ours.databases[0].set(b"{tag}%d" % number, 1)
    for _ in range(5_000):
        ours.run(rng.choice([b"SET", b"SET", b"APPEND"]), b"{tag}%d" % rng.randrange(9_000), b"1")
        ours.run(b"DEL", b"{tag}%d" % rng.randrange(9_000))
    check(ours.databases[0])
    ours.say("SWAPDB 0 5")
    db = ours.databases[5]
    check(ours.databases[0])
    check(db)
    ours.say("SELECT 5")
    for key in [key for keys in db.batches(slot) for key in keys][10:]:
        assert ours.run(b"DEL", key) == 1
    assert [len(keys) for keys in db.batches(slot)] == [10]
    check(db)


def test_loaded_snapshot_has_all_keys_of_a_slot_with_many(ours: InProcess) -> None:
    for number in range(MANY_KEYS):
        ours.databases[0].set(b"{tag}%d" % number, 1)
    walk, node = SnapshotWalk(ours.databases), InProcess()
    loader = SnapshotLoader(node.databases, RequestIdTable(), StateTables())
    while (chunk := walk.next_slice(1_000)) is not None:
        loader.load(chunk)
    assert node.databases[0].key_count == MANY_KEYS
    check(node.databases[0])
    node.say("FLUSHALL")
    check(node.databases[0])


def test_refused_load_leaves_keys_and_counters_unchanged(ours: InProcess) -> None:
    db = ours.databases[0]
    db.set(b"{tag}old", 1)
    with pytest.raises(ValueError, match="twice"):
        db.load_slot(slot_of(b"{tag}"), {b"{tag}new": 2, b"{tag}old": 3}, [5, 5])
    assert stored_items(db) == [(b"{tag}old", 1)]
    check(db)


def test_randomkey_is_uniform_regardless_of_slot_size(ours: InProcess) -> None:
    for number in range(300):
        ours.run(b"MSET", b"{tag}%d" % number, b"1", b"key:%d" % number, b"1")
    drawn = Counter(str(ours.run(b"RANDOMKEY")) for _ in range(20_000))
    assert len(drawn) == 600
    assert 0.47 < sum(count for key, count in drawn.items() if "{tag}" in key) / drawn.total() < 0.53
