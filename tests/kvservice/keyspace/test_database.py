"""A database's key count, byte count, expiry count and index of large slots match the data that it stores."""

from __future__ import annotations

import random
from binascii import crc32

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from kvservice.keyspace.database import NO_EXPIRY_TIMES, NO_VALUES, Database
from kvservice.keyspace.large_slots import LARGE_SLOT_KEYS, SMALL_SLOT_KEYS
from kvservice.keyspace.slots import SLOTS, slot_of
from kvservice.keyspace.values import EXPIRY_BYTES, cost_of, key_cost
from kvservice.state_machine.snapshot import SnapshotLoader, SnapshotWalk
from kvservice.state_machine.tables.registry import StateTables
from kvservice.state_machine.tables.request_ids import RequestIdTable
from tests.harness.inprocess import InProcess
from tests.harness.sizes import examples
from tests.harness.stored import stored_items


def check(db: Database) -> None:
    """Raise AssertionError unless the counters and indexes match the contents of the slots."""
    values = dict(stored_items(db))
    deadlines = {key: due for slot in filter(None, db.expires) for key, due in slot.items()}
    assert db.key_count == len(values)
    assert db.expiry_count == len(deadlines)
    assert deadlines.keys() <= values.keys()
    key_bytes = sum(map(key_cost, values))
    assert db.bytes_used == key_bytes + sum(map(cost_of, values.values())) + EXPIRY_BYTES * len(deadlines)
    assert all(slot_of(key) == number for number in db.filled_slots() for key in db.values[number])
    for slot, crowded in db.large_slots.items():
        held = [key for keys in crowded.lists.values() for key in keys]
        assert sorted(held) == sorted(db.values[slot])
        assert all(crc32(key) >> 16 == number for number, keys in crowded.lists.items() for key in keys)
    assert NO_VALUES == [{}] * SLOTS
    assert NO_EXPIRY_TIMES == [None] * SLOTS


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


def test_index_of_slot_with_many_keys_stays_consistent_through_writes_deletes_and_swapdb(ours: InProcess) -> None:
    rng = random.Random(1)
    db = ours.databases[0]
    for number in range(LARGE_SLOT_KEYS):
        db.set(b"{tag}%d" % number, 1)
    assert not db.large_slots
    for _ in range(5_000):
        ours.run(rng.choice([b"SET", b"SET", b"APPEND"]), b"{tag}%d" % rng.randrange(9_000), b"1")
        ours.run(b"DEL", b"{tag}%d" % rng.randrange(9_000))
    assert db.large_slots
    check(db)
    ours.say("SWAPDB 0 5")
    check(ours.databases[0])
    check(ours.databases[5])
    ours.say("SELECT 5")
    for key in ours.databases[5].live_keys(slot_of(b"{tag}"))[SMALL_SLOT_KEYS // 2 :]:
        ours.run(b"DEL", key)
    assert not ours.databases[5].large_slots
    check(ours.databases[5])


def test_index_of_slot_with_many_keys_stays_complete_when_half_of_them_are_deleted(ours: InProcess) -> None:
    for number in range(LARGE_SLOT_KEYS + 1):
        ours.run(b"SET", b"{tag}%d" % number, b"1")
    for number in range(LARGE_SLOT_KEYS // 2):
        ours.run(b"DEL", b"{tag}%d" % number)
    for number in range(100):
        ours.run(b"SET", b"{tag}%d" % number, b"1")
    assert ours.databases[0].large_slots
    check(ours.databases[0])
    assert ours.run(b"DEL", b"{tag}7") == 1


def test_loading_snapshot_builds_index_for_slot_with_many_keys(ours: InProcess) -> None:
    for number in range(3 * LARGE_SLOT_KEYS):
        ours.databases[0].set(b"{tag}%d" % number, 1)
    walk, node = SnapshotWalk(ours.databases), InProcess()
    loader = SnapshotLoader(node.databases, RequestIdTable(), StateTables())
    while (chunk := walk.next_slice(1_000)) is not None:
        loader.load(chunk)
    assert node.databases[0].large_slots
    check(node.databases[0])
    node.say("FLUSHALL")
    check(node.databases[0])
