"""Which strings are reported to blocked clients below BLOCKED_CLIENTS_HAVE_ONE_ORDER (state_machine/behaviour_levels).

Those releases had a second implementation of SET, for MSET and for the SETs at the start of an entry. It stored most
strings without marking their keys as ready, which decides the order in which blocked clients are served later.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

from kvservice.keyspace.database import Database
from kvservice.keyspace.slots import slot_of

_SMALL_SLOT_KEYS: Final = 1024


@contextmanager
def reported_as_released(db: Database, key: bytes) -> Iterator[None]:
    """Let the caller store a string, and keep that from the blocked clients if that implementation did."""
    blocked_clients = db.blocked_clients
    if blocked_clients is not None and not _was_reported(db, key):
        db.blocked_clients = None
    try:
        yield
    finally:
        db.blocked_clients = blocked_clients


def _was_reported(db: Database, key: bytes) -> bool:
    if db.watches is not None:
        names, prefixes = db.watches.interest
        if any(key in each for each in names) or any(each.prefixes_of(key) for each in prefixes):
            return True
    old = db.peek(key)
    if old is None:
        # Those releases had a sorted index once the log had asked for one. This node may have no room for it.
        is_ordered = db.order is not None or db.range_logged_ms > 0
        return is_ordered or not 0 < db.table.count_in_slot(slot_of(key)) < _SMALL_SLOT_KEYS
    has_expired = db.peek(key, db.clock.stamp_ms) is None
    return type(old) not in (bytes, int, bytearray) or (has_expired and db.notifications is not None)
