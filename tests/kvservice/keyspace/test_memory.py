"""Memory accounting matches the memory that the process really uses."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

from kvservice.keyspace.access import AccessTable
from kvservice.keyspace.memory import REFRESHES_PER_SAMPLE, MemoryMeter
from kvservice.protocol.table import MANY_ARGUMENTS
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


def test_used_memory_follows_each_write_at_once(ours: InProcess) -> None:
    meter = MemoryMeter(ours.databases)
    assert meter.used_bytes == 0
    ours.run(b"SET", b"a", bytes(1000))
    assert 1000 < meter.used_bytes < 1100
    ours.say("SET a 1 EX 100")
    assert 0 < meter.used_bytes < 100
    ours.say("DEL a")
    assert meter.used_bytes == 0


@pytest.mark.parametrize("form", [b"key:%d", b"{tag}%d"])
def test_used_memory_falls_with_the_number_of_keys(form: bytes, ours: InProcess) -> None:
    meter, db = MemoryMeter(ours.databases), ours.databases[0]
    for number in range(20_000):
        db.set(form % number, 1)
    db.track_use(0)
    full = meter.used_bytes
    for number in range(200, 20_000):
        db.delete(form % number)
    assert meter.used_bytes < full / 30


def test_table_of_key_access_times_is_counted_in_used_memory(ours: InProcess) -> None:
    meter = MemoryMeter(ours.databases)
    ours.databases[0].access = AccessTable(0)
    assert meter.used_bytes == ours.databases[0].access.bytes_used > 0


def test_long_mget_does_not_copy_a_short_string_for_each_time_that_it_is_named(ours: InProcess) -> None:
    ours.run(b"MSET", b"a", b"a" * 255, b"b", b"b" * 64)
    reply = ours.run(b"MGET", *[b"a", b"b"] * MANY_ARGUMENTS)
    assert reply == [b"a" * 255, b"b" * 64] * MANY_ARGUMENTS
    assert len({*map(id, reply)}) == 2


COPY_BYTES = {
    "SET key:%012d 123456": 16,
    "SET key:%012d 123456 EX 100": 16,
    "SET key:%012d " + "v" * 64: 16,
    "SET key:%012d " + "v" * 400 + " EX 100": 16,
    "SET key:%0200d " + "v" * 250: 34,
}
"""For the command that makes a key: what 0.7.0 counts for the key's copy in the sorted index."""


def fill(ours: InProcess, command: str, count: int = 2000) -> int:
    """Make keys of one slot, so that the fixed part of the table hardly counts; return how many."""
    for number in range(count):
        ours.say((command % number).replace("key:", "{k}:"))
    return count


@pytest.mark.parametrize("command", COPY_BYTES, ids=range(len(COPY_BYTES)))
def test_key_copies_of_sorted_index_count_as_in_the_last_release(command: str, ours: InProcess) -> None:
    meter, db = MemoryMeter(ours.databases), ours.databases[0]
    fill(ours, command)
    plain = meter.used_bytes
    assert db.in_order(1_000_000) is not None
    meter.refresh()
    assert meter.extra_key_bytes == COPY_BYTES[command]
    db.drop_order()
    meter.refresh()
    assert meter.used_bytes == plain


def test_count_of_key_copies_follows_values_that_change_their_kind(ours: InProcess) -> None:
    meter = MemoryMeter(ours.databases)
    fill(ours, "SET key:%0200d 1")
    assert ours.databases[0].in_order(1_000_000) is not None
    meter.refresh()
    of_counters = meter.extra_key_bytes
    fill(ours, "SET key:%0200d " + "v" * 400)
    for _ in range(REFRESHES_PER_SAMPLE):
        meter.refresh()
    assert meter.extra_key_bytes == of_counters - 28 - 9
