"""The memory that the keyspace uses, which is what ``maxmemory`` limits.

Each database sums up its keys, values and expiry times as they change. The slot dicts resize without notice, so they
are measured instead, one range of 1,024 slots at a time. A dict never shrinks, so the same pass replaces mostly empty
dicts with copies. Deleted keys keep their places until a dict resizes, so one with a steady number of changing keys
doubles once; such dicts are copied too, a few at a time. Measuring a range takes over a millisecond with cold caches,
so most rounds skip a database whose number of keys has hardly changed.

Guarantees: ``used_bytes`` costs one addition per database. It is within 15 % of the growth of the process for keys and
values of all sizes (tests/kvservice/keyspace/test_memory.py measures it).
Leaves to the caller: calling ``refresh_range`` ten times a second while keys change. Connection buffers and the log are
not counted.
"""

from __future__ import annotations

from collections.abc import Sequence, Sized
from functools import partial
from operator import is_
from sys import getsizeof
from typing import Any, Final

from kvservice.keyspace.database import EMPTY_SLOT, NO_EXPIRY_TIMES, NO_VALUES, Database
from kvservice.keyspace.database_compiled import slots_in_use
from kvservice.keyspace.large_slots import BYTES_PER_KEY
from kvservice.keyspace.slots import SLOT_RANGES, SLOTS, SLOTS_PER_RANGE
from kvservice.keyspace.values import EXPIRY_BYTES
from kvservice.structures.sorted_keys import BYTES_PER_KEY as BYTES_IN_ORDER

LIST_BYTES: Final = getsizeof(NO_VALUES)

SPARSE_KEYS: Final = 4 * SLOTS
"""With fewer keys, many slots have one key or none, and their dicts are a large part of the memory: up to 3.7 MB."""
SHRINK_BYTES_MIN: Final = 1024
"""Dicts below this size are left alone."""
EMPTY_ENTRY_BYTES: Final = 256
"""A dict that has just grown uses up to 110 bytes per key. One that uses this many is mostly empty."""
SLACK_BYTES: Final = 2 * SLOTS_PER_RANGE * SHRINK_BYTES_MIN // 8
TYPICAL_ENTRY_BYTES: Final = 2 * EMPTY_ENTRY_BYTES // 3
"""A slot range above ``SLACK_BYTES`` plus this per key has mostly empty dicts. Finding them takes 0.3 ms."""
DOUBLED_ENTRY_BYTES: Final = 65
"""The keys of a dict that uses more for each fit into one of half the size, with room for some more."""
COPIED_KEYS_MAX: Final = 10_000
"""How many keys of doubled dicts one step copies, which takes about a millisecond."""
CHANGED_SHARE: Final = 64
"""A range is measured again once the number of keys, or of expiry times, has changed by more than this fraction."""
ROUNDS_UNSEEN: Final = 8
"""Every so many rounds, a range is measured even if the counts are unchanged: inserts may have matched deletes."""


class MemoryMeter:
    """Sums of bytes over all databases."""

    def __init__(self, databases: Sequence[Database]) -> None:
        self._databases = databases
        self._measured = [(db, [0] * SLOT_RANGES, [(0, 0)] * SLOT_RANGES) for db in databases]
        """For each database and slot range: the bytes of its dicts, and the key and expiry counts at that time."""
        self._all_dict_bytes = 0
        self._next_range = 0
        self._round = 0

    @property
    def used_bytes(self) -> int:
        """Bytes of all keys. The share of the slot dicts is up to 1.6 s old, or 13 s if the key count is steady."""
        return sum([db.bytes_used for db in self._databases]) + self.overhead_bytes

    @property
    def overhead_bytes(self) -> int:
        """Bytes of the slot dicts, the access tables and the indexes."""
        size = self._all_dict_bytes
        for db in self._databases:
            if db.access is not None:
                size += db.access.bytes_used
            if db.key_count:
                size += large_slot_bytes(db) + (0 if db.order is None else BYTES_IN_ORDER * db.key_count)
                size += db.expiring_hashes.cost if len(db.expiring_hashes) else 0
                size += 0 if db.indexes is None else db.indexes.cost
        return size

    def refresh_range(self) -> None:
        """Measure the next slot range: 0.1 to 1.3 ms for each database whose counts have changed."""
        slot_range = self._next_range
        self._measure(slot_range, is_due=(self._round + slot_range) % ROUNDS_UNSEEN == 0)
        self._next_range = (slot_range + 1) % SLOT_RANGES
        self._round += self._next_range == 0

    def refresh(self) -> None:
        """Measure all slot dicts: some milliseconds."""
        for slot_range in range(SLOT_RANGES):
            self._measure(slot_range, is_due=True)

    def _measure(self, slot_range: int, is_due: bool) -> None:
        for db, sizes, counts in self._measured:
            if db.values is NO_VALUES and not sizes[slot_range]:
                continue
            keys, expiring = counts[slot_range]
            change = max(abs(db.key_count - keys), abs(db.expiry_count - expiring))
            if change * CHANGED_SHARE <= keys and not is_due:
                continue
            counts[slot_range], before = (db.key_count, db.expiry_count), sizes[slot_range]
            if db.key_count < SPARSE_KEYS and db.values is not NO_VALUES:
                db.release_empty_slots(slots_in_use(db.values, slot_range, EMPTY_SLOT))
            sizes[slot_range] = range_bytes(db, slot_range)
            if sizes[slot_range] > SLACK_BYTES and sizes[slot_range] > SLACK_BYTES + TYPICAL_ENTRY_BYTES * range_keys(
                db, slot_range
            ):
                shrink(db, slot_range)
                sizes[slot_range] = range_bytes(db, slot_range)
            elif is_due and sizes[slot_range] > SLACK_BYTES:
                sizes[slot_range] -= halve_doubled(db, slot_range)
            self._all_dict_bytes += sizes[slot_range] - before


def large_slot_bytes(db: Database) -> int:
    """Return the bytes of the indexes of large slots."""
    return sum([BYTES_PER_KEY * len(db.values[slot]) for slot in db.large_slots])


def range_keys(db: Database, slot_range: int) -> int:
    """Return the number of keys in one slot range."""
    first = slot_range * SLOTS_PER_RANGE
    return sum(map(len, db.values[first : first + SLOTS_PER_RANGE]))


def shrink(db: Database, slot_range: int) -> None:
    """Replace the mostly empty dicts of a slot range with compact copies."""
    first = slot_range * SLOTS_PER_RANGE
    for slot in range(first, first + SLOTS_PER_RANGE):
        db.shrink_slot(slot, _is_oversized)


def halve_doubled(db: Database, slot_range: int) -> int:
    """Replace dicts of a slot range that deleted keys have doubled with compact copies; return the bytes saved."""
    first, budget, saved = slot_range * SLOTS_PER_RANGE, COPIED_KEYS_MAX, 0
    for slot, keys in enumerate(db.values[first : first + SLOTS_PER_RANGE], first):
        if len(keys) <= budget and (size := getsizeof(keys)) > max(SHRINK_BYTES_MIN, DOUBLED_ENTRY_BYTES * len(keys)):
            db.shrink_slot(slot, partial(is_, keys))
            budget -= len(keys)
            saved += size - getsizeof(db.values[slot])
    return saved


def _is_oversized(keys: Sized) -> bool:
    return getsizeof(keys) > SHRINK_BYTES_MIN + EMPTY_ENTRY_BYTES * len(keys)


def range_bytes(db: Database, slot_range: int) -> int:
    """Return the bytes of the slot dicts of one slot range."""
    if db.values is NO_VALUES:
        return 0
    own = map(db.values.__getitem__, slots_in_use(db.values, slot_range, EMPTY_SLOT))
    size = LIST_BYTES // SLOT_RANGES + sum(map(getsizeof, own))
    if db.expires is not NO_EXPIRY_TIMES:
        expires: list[Any] = [db.expires[slot] for slot in slots_in_use(db.expires, slot_range, None)]
        size += (LIST_BYTES + db.expiry.size_bytes) // SLOT_RANGES + sum(map(getsizeof, expires))
        # This part is in ``db.bytes_used``.
        size -= EXPIRY_BYTES * sum(map(len, expires))
    return size
