"""The table of keys behaves like a dict, bounds the work of each step, and gives back all that it takes."""

from __future__ import annotations

import os
import subprocess
import sys
import tracemalloc
from binascii import crc32
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from random import Random

import pytest

from kvservice.keyspace.key_table import NO_TIME, PLACES, KeyTable, Walk
from kvservice.keyspace.slots import SLOTS, slot_of
from tests.harness.colliding_keys import colliding_key
from tests.harness.sizes import sized
from tests.kvservice.keyspace.table_model import (
    INTEGERS,
    LIMITS,
    NAMES,
    REAL_LIMITS,
    SHORT_KEY_BYTES_MAX,
    SHORT_VALUE_BYTES_MAX,
    TIMES,
    entries_of,
    exercise,
    limited,
)

BUCKET_KEYS_MAX = REAL_LIMITS[0]


def in_process(*arguments: object, hash_seed: int = 1) -> bytes:
    command = [sys.executable, "-m", "tests.kvservice.keyspace.table_processes", *map(str, arguments)]
    environment = os.environ | {"PYTHONHASHSEED": str(hash_seed)}
    return subprocess.check_output(command, env=environment, cwd=Path(__file__).parents[3])


@contextmanager
def traced() -> Iterator[None]:
    tracemalloc.start()
    try:
        yield
    finally:
        tracemalloc.stop()


def traced_bytes() -> int:
    return tracemalloc.get_traced_memory()[0]


@pytest.mark.slow
@pytest.mark.parametrize("limits", LIMITS, ids=str)
@pytest.mark.parametrize("names", NAMES)
def test_table_behaves_like_a_dict_under_random_operations(names, limits):
    for count in (3, 70, sized(700, 3000)):
        exercise((names, limits, count), names, count, limits, max(600, 6 * count))


@pytest.mark.slow
def test_failed_allocation_leaves_the_keys_unchanged():
    pytest.importorskip("_testcapi")
    assert int(in_process("fail_allocations", 1)) > 1000


@pytest.mark.slow
def test_places_of_keys_are_secret_even_with_a_fixed_hash_seed():
    assert in_process("print_places") != in_process("print_places")


@pytest.mark.slow
def test_replies_scan_pages_and_digests_depend_neither_on_the_secret_nor_on_the_buckets():
    first, *others = (in_process("print_replies", limits, hash_seed=seed) for seed, limits in ((1, 0), (2, 0), (3, 3)))
    assert all(first == other for other in others)


def test_key_keeps_every_value_and_time_when_they_replace_each_other_at_each_limit_of_size():
    sizes = (0, 1, 7, 8, 9, SHORT_VALUE_BYTES_MAX, SHORT_VALUE_BYTES_MAX + 1, 70_000)
    values = [*(b"\xff" * size for size in sizes), *INTEGERS, 0, True, bytearray(b"12345678")]
    rng, table = Random(1), KeyTable()
    keys = [b"", *(b"{tag}".ljust(size, b"\0") for size in (5, 20, SHORT_KEY_BYTES_MAX, SHORT_KEY_BYTES_MAX + 1))]
    plain = {}
    for old in values:
        for new in values:
            key, time_ms = rng.choice(keys), rng.choice((NO_TIME, *TIMES))
            table.put(key, old)
            table.set_time(key, time_ms)
            table.put(key, new)
            plain[key] = new, time_ms
            assert type(table[key]) is type(new)
            assert entries_of(table) == plain
    table.check_invariants()


@pytest.mark.parametrize("count", [BUCKET_KEYS_MAX - 1, BUCKET_KEYS_MAX, BUCKET_KEYS_MAX + 1])
@pytest.mark.parametrize("is_loaded", [False, True])
def test_bucket_holds_the_largest_records_and_lets_each_change_its_size(count, is_loaded):
    value, table = bytes(SHORT_VALUE_BYTES_MAX), KeyTable()
    keys = [(b"{tag}%d" % number).ljust(SHORT_KEY_BYTES_MAX) for number in range(count)]
    if is_loaded:
        table.load(dict.fromkeys(keys, value), [5] * count)
    for key in keys * 2:
        table.put(key, value[1:])
        table.set_time(key, NO_TIME)
        table.put(key, value)
        table.set_time(key, 5)
    table.check_invariants()
    assert entries_of(table) == dict.fromkeys(keys, (value, 5))
    assert len(list(table.spans())) == 1 + (count > BUCKET_KEYS_MAX)


@pytest.mark.parametrize(
    ("error", "act"),
    [
        (KeyError, lambda table: table[b"missing"]),
        (KeyError, lambda table: table.remove(b"missing")),
        (KeyError, lambda table: table.set_time(b"missing", 1)),
        (TypeError, lambda table: table.get(None)),
        (TypeError, lambda table: table.put(bytearray(b"key"), 1)),
        (TypeError, lambda table: table.put(b"key", None)),
        (TypeError, lambda table: table.prefetch_keys([b"key", None], 0, 1)),
        (TypeError, lambda table: table.prefetch_keys([b"key", "text"], 0, 1)),
        (TypeError, lambda table: Walk(table).take_around(None)),
        (TypeError, lambda _table: Walk(None)),
        (OverflowError, lambda table: table.set_time(b"key", 1 << 63)),
        (OverflowError, lambda table: table.keys_in(-1, PLACES)),
        (IndexError, lambda table: table.key_at(1)),
        (IndexError, lambda table: table.keys_around(0, True)),
        (IndexError, lambda table: table.count_in_slot(SLOTS)),
        (IndexError, lambda table: table.count_due_in_slot(-1, 0)),
        (ValueError, lambda table: table.load({b"{key}1": 1, b"key": 2, b"{key}2": 3}, None)),
        (ValueError, lambda table: table.load({b"{key}1": 1}, [])),
        (TypeError, lambda table: table.load({b"new": 1, b"{new}": None}, None)),
        (TypeError, lambda table: table.load({b"new": 1, None: 1}, None)),
        (OverflowError, lambda table: table.load({b"new": 1, b"{new}": 2}, [1, 1 << 63])),
    ],
)
def test_wrong_argument_raises_and_changes_nothing(error, act):
    table = KeyTable()
    table.put(b"key", b"value")
    with pytest.raises(error):
        act(table)
    table.check_invariants()
    assert entries_of(table) == {b"key": (b"value", NO_TIME)}


@pytest.mark.parametrize("limits", [(1, 64), (BUCKET_KEYS_MAX + 1, 64), (128, 3), (128, 1025)])
def test_limits_out_of_range_are_refused(limits):
    with limited(limits), pytest.raises(ValueError, match="out of range"):
        KeyTable()


@pytest.mark.parametrize(
    "drop", [lambda table: table.put(b"{tag}", 1), lambda table: table.remove(b"{tag}"), lambda table: table.free(1)]
)
def test_finalizer_of_a_dropped_value_may_change_the_table(drop):
    table, keys = KeyTable(), [b"{tag}%d" % number for number in range(300)]

    class Meddler:
        def __del__(self):
            table.check_invariants()
            table.load(dict.fromkeys(keys, 1), None)

    table.put(b"{tag}", Meddler())
    drop(table)
    table.check_invariants()
    assert set(table) - {b"{tag}"} == set(keys)


@pytest.mark.slow
def test_keys_with_one_slot_and_one_crc_spread_over_buckets_like_any_others():
    table, keys = KeyTable(), [colliding_key(number) for number in range(40_000)]
    assert len({(slot_of(key), crc32(key)) for key in keys}) == 1
    for key in keys:
        table.put(key, 1)
    table.check_invariants()
    sizes = [len(table.keys_in(*span)) for span in table.spans()]
    assert BUCKET_KEYS_MAX // 2 - 2 <= min(sizes) <= max(sizes) <= BUCKET_KEYS_MAX
    assert table.depth() == 5


@pytest.mark.parametrize("reverse", [False, True])
def test_tree_stays_shallow_and_small_while_keys_come_and_go_in_the_order_of_their_places(reverse):
    with limited((4, 4)):
        table = KeyTable()
    keys = sorted((b"{tag}%d" % number for number in range(8192)), key=table.place_of, reverse=reverse)
    for at, key in enumerate(keys):
        table.put(key, 1)
        if at >= 100:
            table.remove(keys[at - 100])
    table.check_invariants()
    assert table.depth() <= 3 + 13
    assert table.branch_bytes < 100 * 100


@pytest.mark.slow
@pytest.mark.parametrize("names", NAMES)
def test_memory_follows_the_keys_when_they_are_replaced_and_removed(names):
    keys = [NAMES[names](number) for number in range(20_000)]
    with traced():
        table = KeyTable()
        for key in keys[:10_000]:
            table.put(key, bytes(200))
        full_bytes = traced_bytes()
        for at in range(10_000):
            table.remove(keys[at])
            table.put(keys[at + 10_000], bytes(200))
        assert traced_bytes() < 1.25 * full_bytes
        for at in range(10_000, 20_000):
            if at % 10:
                table.remove(keys[at])
        # The branches above the slots shrink only when 16 slots in a row are empty.
        assert traced_bytes() - table.branch_bytes < 0.17 * full_bytes
        for key in keys[10_000::10]:
            table.remove(key)
        assert (table.branch_bytes, table.depth()) == (0, 0)
        assert traced_bytes() < full_bytes // 200
        for key in keys:
            table.put(key, bytes(300))
        del table
        assert traced_bytes() < full_bytes // 200


@pytest.mark.slow
def test_expiry_time_takes_about_nine_bytes():
    # As many keys in each slot as 3 million keys give.
    keys = [b"{%d}%d" % divmod(number, 183) for number in range(100 * 183)]
    with traced():
        table = KeyTable()
        for key in keys:
            table.put(key, b"v")
        without = traced_bytes()
        for key in keys:
            table.set_time(key, 1_700_000_000_000)
        assert traced_bytes() - without < 12 * len(keys)
