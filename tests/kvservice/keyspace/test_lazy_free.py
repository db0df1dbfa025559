"""Flushed data is freed incrementally."""

from __future__ import annotations

import weakref
from itertools import pairwise
from sys import getrefcount

import pytest

from kvservice.keyspace.database import RETIRED_MAX, Database
from kvservice.keyspace.key_table import BUCKET_KEYS_MAX
from kvservice.keyspace.lazy_free import REGION_BITS, LongValues, free_slice, waiting_keys
from kvservice.state_machine.snapshot import SnapshotLoader, SnapshotWalk
from kvservice.state_machine.tables.registry import StateTables
from kvservice.state_machine.tables.request_ids import RequestIdTable
from tests.harness.inprocess import InProcess
from tests.harness.work import steps_of

SLICES_MAX = 100_000


class Witness(bytearray):
    """A value that can tell whether it was freed."""

    cost = 100


def held_regions(values: list[bytes]) -> set[int]:
    """Return where the values lie that somebody else has."""
    *counts, unshared = map(getrefcount, [*values, bytearray()])
    # One more, because ``values`` has them too.
    return {id(value) >> REGION_BITS for value, count in zip(values, counts, strict=True) if count > unshared + 1}


def reap_all(databases: list[Database], budget_keys: int) -> int:
    for slices in range(1, SLICES_MAX):
        if not free_slice(databases, budget_keys):
            return slices
    raise AssertionError("the reaper does not finish")


def test_lazy_free_reports_no_work_when_nothing_is_pending(ours: InProcess) -> None:
    assert not free_slice(ours.databases, 100)


def test_lazy_free_releases_flushed_values_and_keeps_new_keys(ours: InProcess) -> None:
    witness = Witness(b"x")
    ours.databases[0].set(b"witness", witness)
    ours.say("SET old 1 EX 100")
    ours.say("FLUSHALL")
    ours.say("SET new 1 EX 100")
    gone = weakref.ref(witness)
    del witness
    assert gone() is not None
    reap_all(ours.databases, 1_000)
    assert gone() is None
    assert ours.say("TTL new") == 100
    assert not ours.databases[0].retired


def test_each_step_of_lazy_free_releases_about_the_requested_number_of_keys(ours: InProcess) -> None:
    for number in range(5_000):
        ours.run(b"SET", b"key:%d" % number, b"1", b"EX", b"%d" % (100 + number))
    ours.say("FLUSHALL")
    assert reap_all(ours.databases, 1_000) == 5


def test_lazy_free_releases_slot_with_many_keys_incrementally(ours: InProcess) -> None:
    for number in range(50_000):
        ours.run(b"SET", b"{tag}%d" % number, b"1")
    ours.say("FLUSHALL")
    sizes = [waiting_keys(ours.databases)]
    for _ in range(SLICES_MAX):
        more = free_slice(ours.databases, 1_000)
        sizes.append(waiting_keys(ours.databases))
        if not more:
            break
    assert max(before - after for before, after in pairwise(sizes)) < 1_000 + BUCKET_KEYS_MAX
    assert (sizes[0], sizes[-1]) == (50_000, 0)


def test_flushed_table_that_is_still_read_holds_up_no_other_and_is_freed_afterwards(ours: InProcess) -> None:
    held = []
    for count in (1, 10, 100, 1000):
        for number in range(count):
            ours.run(b"SET", b"%d" % number, b"1")
        if count in (10, 1000):
            held.append(ours.databases[0].table)
        ours.say("FLUSHDB")
    reap_all(ours.databases, 100)
    assert [*map(len, held)] == [10, 1000]
    assert waiting_keys(ours.databases) == 1010
    held.clear()
    reap_all(ours.databases, 100)
    assert not ours.databases[0].retired


def test_lazy_free_after_flushall_keeps_data_needed_by_running_snapshot(ours: InProcess) -> None:
    for number in range(3_000):
        ours.run(b"SET", b"{tag}%d" % number, b"1")
        ours.run(b"SET", b"key:%d" % number, b"1", b"EX", b"100")
    walk = SnapshotWalk(ours.databases)
    ours.say("FLUSHALL")
    reap_all(ours.databases, 100)
    node = InProcess()
    loader = SnapshotLoader(node.databases, RequestIdTable(), StateTables())
    while (chunk := walk.next_slice(500)) is not None:
        loader.load(chunk)
    assert node.say("DBSIZE") == 6_000
    assert node.say("TTL key:7") == 100


def test_repeated_flushdb_leaves_only_limited_number_of_old_keyspaces_waiting_to_be_freed(ours: InProcess) -> None:
    for _ in range(2 * RETIRED_MAX):
        ours.say("SET a 1")
        ours.say("FLUSHDB")
    assert len(ours.databases[0].retired) == RETIRED_MAX
    reap_all(ours.databases, 10_000)


class Counted(bytes):
    """A key or a value that counts how many of its class were freed."""

    freed = 0
    cost = 100

    def __del__(self) -> None:
        type(self).freed += 1


@pytest.mark.parametrize("count", [2_000, 40_000])
def test_flushall_frees_nothing_immediately_and_bounded_amount_per_step(count: int, ours: InProcess) -> None:
    class Held(Counted):
        """Of this test."""

    db, budget_keys = ours.databases[0], 1_000
    # Only a long key is stored as an object.
    names = [b"%0300d" % number for number in range(count)]
    unshared = min(map(getrefcount, names))

    def freed_keys() -> int:
        """A key must be exactly bytes, so it cannot count by itself."""
        return [*map(getrefcount, names)].count(unshared)

    for number, key in enumerate(names):
        db.set(key, Held(b"value"))
        db.set_expiry(key, ours.clock.now_ms + 100_000 + number)
    del key
    assert steps_of(lambda: ours.say("FLUSHALL")) < 5_000, "the databases, whatever they hold"
    assert (freed_keys(), Held.freed) == (0, 0)
    more = True
    for _ in range(SLICES_MAX):
        keys, values = freed_keys(), Held.freed
        more = free_slice(ours.databases, budget_keys)
        assert Held.freed - values < budget_keys + BUCKET_KEYS_MAX
        assert freed_keys() - keys < budget_keys + BUCKET_KEYS_MAX
        if not more:
            break
    assert not more
    assert (freed_keys(), Held.freed) == (count, count)


def test_lazy_free_releases_large_values_in_memory_address_order(ours: InProcess) -> None:
    values = [b"%d" % number * 20_000 for number in range(100, 400)]
    for number in range(len(values)):
        ours.databases[0].set(b"key:%d" % number, values[number])
    ours.databases[0].set(b"short", b"short")
    ours.say("FLUSHALL")
    kept = LongValues()
    while free_slice(ours.databases, 100, kept):
        pass
    assert len(kept) == len(values)
    regions = held_regions(values)
    while kept:
        kept.free_region()
        left = held_regions(values)
        assert regions - left == {max(regions)}
        regions = left
    assert regions == set()
