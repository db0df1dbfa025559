"""Frees flushed databases and large collections in slices, so that a million of anything does not stall the event loop.

Whoever drops a large collection puts it into ``Database.dropped``. If it lives on somewhere (RENAME, a snapshot that
runs), it is left to whoever has it, and comes back when that one drops it.

Giving pages back to the system takes the C library as long as there are pieces of free memory. Slots have values from
everywhere, so freeing slot after slot leaves pieces until the last: half a second for 1 GiB, at each call. Long values
are therefore put in the order of their addresses first. Then each call finds one piece, and takes some ms.

Guarantees: a slice frees about as many keys as asked for. Dicts that a running snapshot still holds are left to it.
Leaves to the caller: calling it until nothing is left (housekeeping).
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from sys import getrefcount
from typing import Final, cast

from kvservice.keyspace.database import Database
from kvservice.keyspace.expiry_index import ExpiryIndex, Rim
from kvservice.keyspace.values import Value
from kvservice.structures import COLLECTIONS, LARGE_BYTES, Collection

SOLE_REFERENCES: Final = 3
"""What getrefcount counts for what only a list of the database, one local name and its own argument refer to."""

BLOCK_BYTES: Final = 512
"""A block of a collection has less, a block of a list more."""
BLOCKS_PER_KEY: Final = 4
"""So many blocks of a collection take as long as a key."""
BLOCKS_A_SLICE: Final = 1000
"""A fraction of a millisecond; a million elements are up to 63 slices."""

SLOTS_PER_KEY: Final = 64
"""So many slots without keys cost as much of the budget as a key."""


REGION_BITS: Final = 24
"""Values whose addresses lie within 16 MiB are freed together."""
SHORT_BYTES_MAX: Final = 512
"""Up to here CPython's allocator takes memory from arenas of its own, which it gives back by itself."""


class LongValues:
    """Values of flushed databases that are about to be freed."""

    def __init__(self) -> None:
        self._regions: dict[int, list[bytes]] = {}

    def __len__(self) -> int:
        return sum(map(len, self._regions.values()))

    def add(self, values: Iterable[Value]) -> None:
        """Keep the long ones among some values."""
        for value in values:
            if type(value) is bytes and len(value) > SHORT_BYTES_MAX:
                self._regions.setdefault(id(value) >> REGION_BITS, []).append(value)

    def free_region(self) -> None:
        """Free the values with the highest addresses: the heap ends with them."""
        if self._regions:
            del self._regions[max(self._regions)]


def waiting_keys(databases: Sequence[Database]) -> int:
    """Return how many keys of flushed databases, and large collections, are not freed yet."""
    flushed = sum(sum(map(len, values)) for db in databases for values, _expires, _expiry in db.retired)
    return flushed + sum(len(db.dropped) for db in databases)


def reset_freed_count(db: Database) -> None:
    """Reset ``lazyfreed_objects`` of INFO, which is ``flushed_keys`` minus the keys that are still waiting."""
    db.flushed_keys = waiting_keys([db])


def has_waste(db: Database) -> bool:
    """Tell whether there is something to free."""
    return bool(db.retired or db.dropped)


def free_slice(databases: Sequence[Database], budget_keys: int, kept: LongValues | None = None) -> bool:
    """Free about ``budget_keys`` keys, or as much of large collections; tell whether there is more to free.

    ``kept`` gets their long values, if it is there, to free them later.
    """
    for db in databases:
        while has_waste(db) and budget_keys > 0:
            budget_keys = _reap_dropped(db, budget_keys) if db.dropped else _reap(db, budget_keys, kept)
    return any(map(has_waste, databases))


def _reap_dropped(db: Database, budget: int) -> int:
    value = db.dropped[-1]
    cost = value.cost
    if getrefcount(value) <= SOLE_REFERENCES and value.free(BLOCKS_A_SLICE):
        return 0
    db.dropped.pop()
    return budget - 1 - (cost - value.cost) // (BLOCKS_PER_KEY * BLOCK_BYTES)


def _keep_large(db: Database, values: Iterable[Value]) -> None:
    """Put the large collections among some flushed values with those that are freed in slices."""
    if not COLLECTIONS.isdisjoint(map(type, values)):
        collections = [cast("Collection", value) for value in values if type(value) in COLLECTIONS]
        db.free_lazily([value for value in collections if value.cost > LARGE_BYTES])


def _reap(db: Database, budget: int, kept: LongValues | None) -> int:
    values, expires, expiry = db.retired[0]
    if db.retired_key_bytes <= SHORT_BYTES_MAX:
        kept = None
    while budget > 0 and values:
        if not any(values[-SLOTS_PER_KEY:]):
            del values[-SLOTS_PER_KEY:]
            budget -= 1
            continue
        keys = values[-1]
        if len(keys) > budget and getrefcount(keys) <= SOLE_REFERENCES:
            popped = [keys.popitem()[1] for _ in range(budget)]
            _keep_large(db, popped)
            if kept is not None:
                kept.add(popped)
            return 0
        budget -= len(keys) + (len(values) % SLOTS_PER_KEY == 0)
        if keys:
            _keep_large(db, keys.values())
            if kept is not None:
                kept.add(keys.values())
        values.pop()
    while budget > 0 and expires:
        if not any(expires[-SLOTS_PER_KEY:]):
            del expires[-SLOTS_PER_KEY:]
            budget -= 1
            continue
        budget -= len(expires.pop() or ()) + (len(expires) % SLOTS_PER_KEY == 0)
    budget = _reap_index(expiry, budget)
    if budget > 0:
        del db.retired[0]
    return budget


def _reap_index(expiry: ExpiryIndex, budget: int) -> int:
    for rim in (expiry.near, expiry.far):
        while budget > 0 and rim.buckets:
            budget -= _reap_bucket(rim)
    return budget


def _reap_bucket(rim: Rim) -> int:
    number = next(iter(rim.crowded), None)
    if number is None:
        return 1 + len(rim.buckets.popitem()[1])
    _checksum, piece = rim.crowded[number].popitem()
    if not rim.crowded[number]:
        del rim.crowded[number]
    return 1 + len(piece)
