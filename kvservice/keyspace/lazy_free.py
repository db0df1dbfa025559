"""Lazy free: frees flushed databases and large collections incrementally, so that the event loop does not stall.

A removed large collection is queued in ``Database.dropped``. If something else still refers to it (after RENAME, or a
running snapshot), lazy free skips it, and its last owner queues it again.

The time that the C library needs to return pages to the OS grows with the fragmentation of free memory. The long
strings of a bucket are scattered over the heap, so freeing them with it keeps the heap fragmented until the end, and
each call takes half a second for 1 GiB. They are therefore freed in address order, and each call then takes a few
milliseconds.

Guarantees: one slice frees about the requested number of keys. A table waits while a snapshot or a long read holds it.
Leaves to the caller: calling ``free_slice`` until nothing is left (process/lazy_freeing).
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Final, cast

from kvservice.keyspace.database import Database
from kvservice.keyspace.values import FREED_IN_PARTS, Value
from kvservice.structures import LARGE_BYTES, Collection
from kvservice.structures.sharing import first_unshared, is_last_shared

BLOCK_BYTES: Final = 512
"""A rough size: the blocks of a list are larger, those of other collections smaller."""
BLOCKS_PER_KEY: Final = 4
"""Freeing this many blocks of a collection takes as long as freeing one key."""
BLOCKS_A_SLICE: Final = 1000
"""Under a millisecond of work. A million elements need up to 63 slices."""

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
    return sum(map(len, db.retired))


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
    """Return whether a database has anything that lazy free can take now."""
    return bool(db.dropped or (db.retired and first_unshared(db.retired) is not None))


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
    at = first_unshared(db.retired)
    assert at is not None, "every table is held"
    table = db.retired[at]
    before = len(table)
    values = table.free(budget)
    _queue_large(db, values)
    # With mostly short values, grouping them by address would gain nothing.
    if kept is not None and db.retired_key_bytes > SHORT_BYTES_MAX:
        kept.add(values)
    if not table:
        del db.retired[at]
    return budget - (before - len(table))
