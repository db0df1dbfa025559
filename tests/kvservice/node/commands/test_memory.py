from __future__ import annotations

import time

import pytest

from kvservice.node.commands.memory import report
from kvservice.settings.config import Config
from tests.harness.server_plane import Caller, FakeThisNode

MB = 1024 * 1024


def test_memory_usage_grows_with_value_size_and_ttl() -> None:
    caller = Caller()
    database = caller.node.machine.databases[0]
    database.set(b"small", b"x")
    database.set(b"large", b"x" * 10_000)
    small, large = caller.say("MEMORY USAGE small"), caller.say("MEMORY USAGE large SAMPLES 5")
    assert isinstance(small, int)
    assert isinstance(large, int)
    assert 9_900 < large - small < 10_100
    database.set_expiry(b"small", int(time.time() * 1000) + 3_600_000)
    with_deadline = caller.say("MEMORY USAGE small")
    assert isinstance(with_deadline, int)
    assert with_deadline > small


def test_memory_usage_looks_only_in_selected_database() -> None:
    caller = Caller()
    caller.node.machine.databases[2].set(b"key", b"value")
    assert caller.say("MEMORY USAGE key") is None
    caller.say("SELECT 2")
    assert caller.say("MEMORY USAGE key") is not None


def test_memory_usage_of_expired_key_is_null() -> None:
    caller = Caller()
    database = caller.node.machine.databases[0]
    database.set(b"key", b"value")
    database.set_expiry(b"key", 1)
    database.clock.stamp_ms = 1
    assert caller.say("MEMORY USAGE key") is None


def test_memory_stats_fields_are_consistent_with_each_other() -> None:
    caller = Caller()
    database = caller.node.machine.databases[1]
    for number in range(100):
        database.set(b"key:%d" % number, b"x" * 50)
    caller.node.machine.memory.used_bytes = 4 * database.bytes_used
    told = caller.map("MEMORY STATS")
    assert told[b"total.allocated"] == told[b"peak.allocated"] == 4 * database.bytes_used
    assert (told[b"keys.count"], told[b"dataset.bytes"]) == (100, database.bytes_used)
    assert told[b"keys.bytes-per-key"] == 4 * database.bytes_used // 100
    assert told[b"overhead.total"] == 3 * database.bytes_used
    assert (told[b"dataset.percentage"], told[b"peak.percentage"]) == (25.0, 100.0)
    assert b"db.1" in told
    assert b"db.0" not in told


@pytest.mark.parametrize(
    ("used", "peak", "limit", "rss", "finding"),
    [
        (1 * MB, 0, 0, 500 * MB, "nearly empty"),
        (100 * MB, 100 * MB, 0, 200 * MB, "in order"),
        (95 * MB, 95 * MB, 100 * MB, 200 * MB, "maxmemory 100.00M; beyond it writes are refused"),
        (10 * MB, 100 * MB, 0, 50 * MB, "once had 100.00M and has 10.00M now"),
        (100 * MB, 100 * MB, 0, 900 * MB, "The process has 900.00M"),
    ],
)
def test_memory_doctor_advice_depends_on_used_peak_and_resident_memory(
    used: int, peak: int, limit: int, rss: int, finding: str
) -> None:
    node = FakeThisNode(Config(maxmemory=limit))
    node.machine.memory.used_bytes = used
    node.stats.peak_memory_bytes = peak
    assert finding in report(node, rss)


def test_memory_doctor_and_malloc_stats_return_text() -> None:
    caller = Caller()
    assert caller.text("MEMORY DOCTOR").endswith("\n")
    assert caller.text("MEMORY MALLOC-STATS").startswith("pymalloc:")
