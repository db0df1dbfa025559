"""Lazy free: frees flushed databases and large collections incrementally, so that the event loop does not stall.

A removed large collection is queued in ``Database.dropped``. If something else still refers to it (after RENAME, or a
running snapshot), lazy free skips it, and its last owner queues it again.

The time that the C library needs to return pages to the OS grows with the fragmentation of free memory. The values of
a slot are scattered over the heap, so freeing slot by slot keeps it fragmented until the end, and each call takes half
a second for 1 GiB. Long values are therefore freed in address order, and each call then takes a few milliseconds.

Guarantees: one slice frees about the requested number of keys. Dicts that a running snapshot holds stay intact.
Leaves to the caller: calling ``free_slice`` until nothing is left (process/lazy_freeing).
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Final, cast

from kvservice.keyspace.database import Database
from kvservice.keyspace.expiry_times import ExpiryTimes
from kvservice.keyspace.values import FREED_IN_PARTS, Value
from kvservice.structures import LARGE_BYTES, Collection
from kvservice.structures.sharing import is_last_shared

BLOCK_BYTES: Final = 512
"""A rough size: the blocks of a list are larger, those of other collections smaller."""
BLOCKS_PER_KEY: Final = 4
"""Freeing this many blocks of a collection takes as long as freeing one key."""
BLOCKS_A_SLICE: Final = 1000
"""Under a millisecond of work. A million elements need up to 63 slices."""

SLOTS_PER_KEY: Final = 64
"""Skipping this many empty slots costs as much budget as one key."""


REGION_BITS: Final = 24
"""Values whose addresses lie within 16 MiB are freed together."""
SHORT_BYTES_MAX: Final = 512
"""CPython serves objects up to this size from its own arenas, and returns those to the OS itself."""


class LongValues:
    """The long strings of flushed databases, grouped by address until they are freed."""

    def __init__(self) -> None:
        self._regions: dict[int, list[bytes]] = {}

    def __len__(self) -> int:
        return sum(map(len, self._regions.values()))

    def add(self, values: Iterable[Value]) -> None:
        """Hold on to the long strings among ``values``."""
        for value in values:
            if type(value) is bytes and len(value) > SHORT_BYTES_MAX:
                self._regions.setdefault(id(value) >> REGION_BITS, []).append(value)

    def free_region(self) -> None:
        """Free the values with the highest addresses, at the end of the heap."""
        if self._regions:
            del self._regions[max(self._regions)]


def waiting_keys(databases: Sequence[Database]) -> int:
    """Return how many keys of flushed databases, and large collections, are not freed yet."""
    return sum([_waiting_flushed_keys(db) + len(db.dropped) for db in databases if db.retired or db.dropped])


def _waiting_flushed_keys(db: Database) -> int:
    return sum(sum(map(len, values)) for values, _expires in db.retired) if db.retired else 0


def waiting_bytes(databases: Sequence[Database]) -> int:
    """Return an estimate of the memory that is not freed yet. It includes what a collection shares with a copy."""
    size = 0
    for db in databases:
        if db.retired or db.dropped:
            size += db.retired_key_bytes * _waiting_flushed_keys(db) + sum([value.cost for value in db.dropped])
    return size


def freed_count(db: Database) -> int:
    """Return how many flushed keys and deleted large collections were freed: ``lazyfreed_objects`` of INFO.

    A flushed key is added to ``flushed_keys`` when it is flushed, and a large collection when it is freed.
    """
    return db.flushed_keys - _waiting_flushed_keys(db)


def reset_freed_count(db: Database) -> None:
    """Make ``freed_count`` start again from 0."""
    db.flushed_keys = _waiting_flushed_keys(db)


def has_pending_frees(db: Database) -> bool:
    """Return whether a database has anything waiting for lazy free."""
    return bool(db.retired or db.dropped)


def free_slice(databases: Sequence[Database], budget_keys: int, kept: LongValues | None = None) -> bool:
    """Free about ``budget_keys`` keys, or the equivalent in large collections; return whether more is left.

    If ``kept`` is given, the long strings go there, to be freed later in address order.
    """
    for db in databases:
        while has_pending_frees(db) and budget_keys > 0:
            budget_keys = _free_dropped(db, budget_keys) if db.dropped else _free_flushed(db, budget_keys, kept)
    return any(map(has_pending_frees, databases))


def free_newest(db: Database, count: int) -> None:
    """Free the collections that were dropped last, up to ``count``, until one needs more than a slice.

    That releases a version whose copy has taken its place, at the cost of what the two do not share.
    """
    for _ in range(min(count, len(db.dropped))):
        if not _free_last(db):
            return


def _free_last(db: Database) -> bool:
    """Free a part of the last dropped collection; return whether it has left the queue."""
    # Freeing empties the collection, so it is allowed only if nothing else refers to it.
    if not is_last_shared(db.dropped) and db.dropped[-1].free(BLOCKS_A_SLICE):
        return False
    db.dropped.pop()
    return True


def _free_dropped(db: Database, budget: int) -> int:
    blocks = min(db.dropped[-1].cost // BLOCK_BYTES, BLOCKS_A_SLICE)
    is_last_owner = not is_last_shared(db.dropped)
    if not _free_last(db):
        return 0
    db.flushed_keys += is_last_owner
    return budget - 1 - blocks // BLOCKS_PER_KEY


def _queue_large(db: Database, values: Iterable[Value]) -> None:
    """Queue the large collections among flushed values, so that they are not freed all at once."""
    if not FREED_IN_PARTS.isdisjoint(map(type, values)):
        collections = [cast("Collection", value) for value in values if type(value) in FREED_IN_PARTS]
        large = [value for value in collections if value.cost > LARGE_BYTES]
        db.free_lazily(large)
        # They are counted again when they are freed.
        db.flushed_keys -= len(large)


def _free_flushed(db: Database, budget: int, kept: LongValues | None) -> int:
    values, expires = db.retired[0]
    if db.retired_key_bytes <= SHORT_BYTES_MAX:
        # Mostly short values: grouping them by address would gain nothing.
        kept = None
    # The expiry times go first. They share the key objects, which the values can then free a few at a time.
    while budget > 0 and expires:
        if not any(expires[-SLOTS_PER_KEY:]):
            del expires[-SLOTS_PER_KEY:]
            budget -= 1
            continue
        if len(expires[-1] or ()) > budget and not is_last_shared(expires):
            cast("ExpiryTimes", expires[-1]).free(budget)
            return 0
        budget -= len(expires.pop() or ()) + (len(expires) % SLOTS_PER_KEY == 0)
    while budget > 0 and values:
        if not any(values[-SLOTS_PER_KEY:]):
            del values[-SLOTS_PER_KEY:]
            budget -= 1
            continue
        is_unshared = not is_last_shared(values)
        keys = values[-1]
        if len(keys) > budget and is_unshared:
            # The slot exceeds the budget and no snapshot holds it, so free only part of it.
            popped = [keys.popitem()[1] for _ in range(budget)]
            _queue_large(db, popped)
            if kept is not None:
                kept.add(popped)
            return 0
        budget -= len(keys) + (len(values) % SLOTS_PER_KEY == 0)
        if keys:
            _queue_large(db, keys.values())
            if kept is not None:
                kept.add(keys.values())
        values.pop()
    if budget > 0:
        del db.retired[0]
    return budget
