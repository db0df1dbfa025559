"""Memory accounting matches the memory that the process really uses."""

from __future__ import annotations

import subprocess
import sys
from itertools import product
from pathlib import Path

import pytest

from kvservice.keyspace import memory
from kvservice.keyspace.access import AccessTable
from kvservice.keyspace.memory import ROUNDS_UNSEEN, MemoryMeter
from kvservice.keyspace.slots import SLOTS_PER_RANGE, slot_of
from tests.harness.inprocess import InProcess
from tests.kvservice.keyspace.memory_probe import WORKLOADS

ROOT = Path(__file__).resolve().parents[3]
KEYS = 200_000


@pytest.mark.timeout(330)
@pytest.mark.parametrize("workload", WORKLOADS)
@pytest.mark.slow
def test_memory_accounting_is_within_15_percent_of_process_growth(workload: str) -> None:
    run = subprocess.run(
        [sys.executable, "-m", "tests.kvservice.keyspace.memory_probe", workload, str(KEYS)],
        cwd=ROOT,
        capture_output=True,
        check=True,
        text=True,
        timeout=300,
    )
    counted, grown = map(int, run.stdout.split())
    assert 0.85 < counted / grown < 1.15


def test_used_memory_includes_new_values_at_once_and_hash_table_overhead_when_remeasured(ours: InProcess) -> None:
    meter = MemoryMeter(ours.databases)
    assert meter.used_bytes == 0
    ours.run(b"SET", b"a", bytes(1000))
    assert meter.used_bytes == 48 + 1040
    for _ in range(16):
        meter.refresh_range()
    full = meter.used_bytes
    assert 130_000 < full < 140_000  # a list of 16,384 slots, and the dict of the only one that has a key
    meter.refresh()
    assert meter.used_bytes == full
    ours.say("FLUSHALL")
    meter.refresh()
    assert meter.used_bytes == 0


def test_dict_overhead_is_remeasured_even_if_key_count_is_unchanged(ours: InProcess) -> None:
    meter = MemoryMeter(ours.databases)
    for number in range(5_000):
        ours.run(b"SET", b"{few}%d" % number, b"1")
    meter.refresh()
    few = meter.overhead_bytes
    # Gone from one slot and new in 5,000 others; DBSIZE is what it was.
    for number in range(5_000):
        ours.run(b"DEL", b"{few}%d" % number)
        ours.run(b"SET", b"%d" % number, b"1")
    for _ in range(16 * ROUNDS_UNSEEN):
        meter.refresh_range()
    spread = meter.overhead_bytes
    meter.refresh()
    assert meter.overhead_bytes == spread > 1.3 * few


@pytest.mark.slow
def test_hash_tables_of_slots_shrink_after_most_keys_are_deleted(ours: InProcess) -> None:
    meter = MemoryMeter(ours.databases)
    for number in range(100_000):
        ours.run(b"SET", b"{%d}%d" % (number % 50, number), b"1", b"EX", b"100")
    meter.refresh()
    full = meter.overhead_bytes
    for number in range(99_000):
        ours.run(b"DEL", b"{%d}%d" % (number % 50, number))
    left = sorted(ours.databases[0].items())
    for _ in range(2):
        meter.refresh()
    assert meter.overhead_bytes < full / 4
    assert sorted(ours.databases[0].items()) == left
    assert ours.say("TTL {49}99999") == 100


def test_hash_tables_enlarged_by_repeatedly_adding_and_deleting_keys_are_compacted(ours: InProcess) -> None:
    meter, db = MemoryMeter(ours.databases), ours.databases[0]
    tags = [tag for tag in range(5000) if slot_of(b"%d" % tag) < SLOTS_PER_RANGE]
    for tag, number in product(tags, range(60)):
        ours.run(b"SET", b"{%d}%d" % (tag, number), b"1")
    meter.refresh()
    before, kept = meter.overhead_bytes, list(db.items())
    for tag, number in product(tags, range(60, 100)):
        ours.run(b"SET", b"{%d}%d" % (tag, number), b"1")
        ours.run(b"DEL", b"{%d}%d" % (tag, number))
    meter.refresh()
    assert meter.overhead_bytes > 1.1 * before, "one step copies only some"
    meter.refresh()
    assert meter.overhead_bytes < 1.05 * before
    assert list(db.items()) == kept


def test_table_of_key_access_times_is_counted_in_used_memory(ours: InProcess) -> None:
    meter = MemoryMeter(ours.databases)
    ours.databases[0].access = AccessTable(0)
    assert meter.used_bytes == ours.databases[0].access.bytes_used > 0


def test_slot_dicts_are_measured_again_after_many_new_keys_but_not_after_each_few(ours, monkeypatch) -> None:
    meter, measured = MemoryMeter(ours.databases), []
    for number in range(6_400):
        ours.run(b"SET", b"%d" % number, b"1")
    meter.refresh()
    range_bytes = memory.range_bytes
    monkeypatch.setattr(memory, "range_bytes", lambda *args: measured.append(args) or range_bytes(*args))
    for first, count, ranges in ((10_000, 100, 16 // ROUNDS_UNSEEN), (20_000, 200, 16)):
        for number in range(first, first + count):
            ours.run(b"SET", b"%d" % number, b"1")
        measured.clear()
        for _ in range(16):
            meter.refresh_range()
        assert len(measured) == ranges
    estimate, exact = meter.overhead_bytes, MemoryMeter(ours.databases)
    exact.refresh()
    assert estimate == exact.overhead_bytes
    ours.run(b"FLUSHALL")
    for _ in range(16):
        meter.refresh_range()
    assert meter.overhead_bytes == 0


def test_slots_in_use_are_those_with_a_table_of_their_own(ours) -> None:
    for number in range(3_000):
        ours.run(b"SET", b"%d" % number, b"1", *[b"EX", b"100"] * (number % 3 == 0))
    db = ours.databases[0]
    for slot_range, (tables, unused) in product(range(16), ((db.values, memory.EMPTY_SLOT), (db.expires, None))):
        slots = range(slot_range * SLOTS_PER_RANGE, (slot_range + 1) * SLOTS_PER_RANGE)
        assert memory.slots_in_use(tables, slot_range, unused) == [at for at in slots if tables[at] is not unused] != []
