"""The table of expiry times behaves like a dict, and is small."""

from __future__ import annotations

import random
import sys
import tracemalloc

import pytest

from kvservice.keyspace.database import Clock, Database
from kvservice.keyspace.expiry_times import NEVER_MS, ExpiryTimes
from tests.harness.work import steps_of

EXTREMES = [-(1 << 63), -1, 0, NEVER_MS]


def assert_same(table, plain, rng):
    assert dict(table.items()) == plain
    assert len(table) == len(plain)
    assert [*zip(table, table.values(), strict=True)] == [*table.items()]
    assert [*reversed(table)] == [*table.keys()][::-1]
    assert table.earliest_ms() == min(plain.values(), default=NEVER_MS)
    now_ms, limit = rng.randrange(1000), rng.choice([1, 10, 10**6])
    due, found = {key for key in plain if plain[key] <= now_ms}, table.due(now_ms, limit)
    assert len(due & {*found}) == len(found) == min(limit, len(due))
    assert table.count_due(now_ms) == len(due)


@pytest.mark.slow
@pytest.mark.parametrize("names", [3, 70, 300, 3000])
def test_table_of_expiry_times_behaves_like_dict_under_random_changes(names):
    rng, table, plain = random.Random(names), ExpiryTimes(), {}
    for step in range(20_000):
        key = b"%d" % rng.randrange(names)
        time_ms = rng.randrange(1000) if step % 500 else rng.choice(EXTREMES)
        # The table fills and empties in turn.
        if rng.random() < (0.9, 0.5, 0.05)[step // 2500 % 3]:
            table[key] = plain[key] = time_ms
        else:
            assert table.pop(key, None) == plain.pop(key, None)
        key = b"%d" % rng.randrange(names)
        assert (key in table, table.get(key), table.get(key, 5)) == (key in plain, plain.get(key), plain.get(key, 5))
        if rng.randrange(100) == 0:
            assert_same(table, plain, rng)
        if rng.randrange(500) == 0:
            loaded = {b"%d" % rng.randrange(names): rng.choice([None, time_ms]) for _ in range(names // 10)}
            table.load(loaded, [*loaded.values()])
            plain |= {key: time_ms for key, time_ms in loaded.items() if time_ms is not None}
        if rng.randrange(1000) == 0:
            original, table = table, table.copy()
            assert original == table
            original[key] = -5
            assert original != table


def test_expiry_time_table_raises_for_missing_or_unhashable_key():
    table = ExpiryTimes()
    for act in (table.__getitem__, table.pop):
        with pytest.raises(KeyError):
            act(b"missing")
    with pytest.raises(TypeError):
        table[bytearray(b"key")] = 1


def test_table_of_expiry_times_leaks_no_references_to_keys():
    key, equal = (bytes(bytearray(b"a key")) for _ in range(2))
    before = sys.getrefcount(key), sys.getrefcount(equal)
    table = ExpiryTimes()
    table[key] = 1
    table[equal] = 2
    copy = table.copy()
    assert next(iter(table)) is key
    assert table.due(2, 1) == [key]
    table.pop(equal)
    del copy
    assert (sys.getrefcount(key), sys.getrefcount(equal)) == before


def test_expiry_time_table_does_not_grow_under_key_churn():
    table, sizes = ExpiryTimes(), []
    for number in range(40_000):
        table[b"%d" % number] = number
        table.pop(b"%d" % (number - 2000), None)
        sizes.append(sys.getsizeof(table))
    assert max(sizes[20_000:]) <= max(sizes[:20_000])


def test_large_expiry_time_table_finds_expired_key_without_python_loop():
    table = ExpiryTimes()
    for number in range(10_000):
        table[b"%d" % number] = 10_000 - number
    assert steps_of(lambda: table.due(1, 10)) < 100


@pytest.mark.slow
def test_memory_overhead_per_key_with_ttl_stays_within_limit():
    def traced_bytes(store):
        db = Database(0, Clock())
        db.set_until(b"first", b"v", 1)
        tracemalloc.start()
        try:
            # As many keys per slot as 3 million keys give.
            for number in range(100 * 183):
                store(db, b"{%d}%d" % divmod(number, 183), 1_700_000_000_000 + number)
            return tracemalloc.get_traced_memory()[0] / db.key_count
        finally:
            tracemalloc.stop()

    with_ttl = traced_bytes(lambda db, key, expiry_ms: db.set_until(key, b"v", expiry_ms))
    without = traced_bytes(lambda db, key, _expiry_ms: db.set(key, b"v"))
    assert with_ttl - without < 26
