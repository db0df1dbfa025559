"""Memory accounting matches the memory that the process really uses."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

from kvservice.keyspace.access import AccessTable
from kvservice.keyspace.memory import MemoryMeter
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
    db.track_use(0).is_cache = False
    full = meter.used_bytes
    for number in range(200, 20_000):
        db.delete(form % number)
    assert meter.used_bytes < full / 30


def test_table_of_key_access_times_is_counted_in_used_memory_only_if_the_policy_needs_it(ours: InProcess) -> None:
    meter = MemoryMeter(ours.databases)
    ours.databases[0].access = AccessTable(0)
    assert meter.used_bytes == 0
    ours.databases[0].access.is_cache = False
    assert meter.used_bytes == ours.databases[0].access.bytes_used > 0


def test_long_mget_does_not_copy_a_short_string_for_each_time_that_it_is_named(ours: InProcess) -> None:
    ours.run(b"MSET", b"a", b"a" * 255, b"b", b"b" * 64)
    reply = ours.run(b"MGET", *[b"a", b"b"] * MANY_ARGUMENTS)
    assert reply == [b"a" * 255, b"b" * 64] * MANY_ARGUMENTS
    assert len({*map(id, reply)}) == 2
