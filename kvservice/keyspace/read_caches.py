"""The memory of the tables that requests make a node keep for all keys of a database.

These *caches* are the sorted index (keyspace/key_order), and the access table (keyspace/access) unless the eviction
policy needs it. They are local to a node, and do not count towards ``maxmemory``: a read would otherwise make writes
fail, or keys be evicted. They have the room that the node's budget gives them (node/memory_budget), which shrinks as
the keys grow.

Guarantees: a cache is begun, and an access table is enlarged, only if it fits.
Leaves to the caller: getting a cache only from here, and doing without one that is refused; calling ``fit`` often,
between entries, because a sorted index grows with the keys.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from operator import attrgetter
from sys import maxsize
from typing import Final

from kvservice.keyspace.access import AccessTable, bytes_for
from kvservice.keyspace.database import Database
from kvservice.keyspace.key_order import KeyOrder, KeyOrderBuilder, RangePass, order_bytes

SPARE_SHARE: Final = 4
"""A cache needs room for a quarter more than its size, so that it is not dropped and built again and again."""


class ReadCaches:
    """The caches of all databases of one node."""

    def __init__(
        self, databases: Sequence[Database] = (), bytes_max: Callable[[int], int] = lambda _cached_bytes: maxsize
    ) -> None:
        self._databases = databases
        self.bytes_max = bytes_max
        """Takes what the caches have now, and returns how much they may have."""
        self.finished_pass: RangePass | None = None
        """Stands in for the sorted index while the range read for which it was made is running."""

    @property
    def used_bytes(self) -> int:
        """The size of all caches. An index that is being built counts as complete."""
        size = 0
        for db in self._databases:
            if db.order is not None:
                size += order_bytes(db.table, db.order.late_count if isinstance(db.order, KeyOrderBuilder) else 0)
            if db.access is not None and db.access.is_cache:
                size += db.access.bytes_used
        return size

    def _has_room_for(self, size_bytes: int) -> bool:
        used_bytes = self.used_bytes
        return used_bytes + size_bytes + size_bytes // SPARE_SHARE <= self.bytes_max(used_bytes)

    def order_of(self, db: Database, budget_keys: int = 0) -> KeyOrder | None:
        """Do what ``Database.in_order`` does. If there is no room for an index, ``db.order`` stays None."""
        return db.in_order(budget_keys) if db.order is not None or self._has_room_for(order_bytes(db.table)) else None

    def access_of(self, db: Database, now_ms: int) -> AccessTable | None:
        """Do what ``Database.track_use`` does, or return None if there is no room for a table."""
        return db.track_use(now_ms) if db.access is not None or self._has_room_for(bytes_for(db.key_count)) else None

    def fit(self) -> bool:
        """Let the access tables follow the number of keys, and drop the caches that do not fit; return whether any."""
        # The indexes go first, because they can be built again. What an access table knows is lost with it.
        ordered = sorted([db for db in self._databases if db.order is not None], key=attrgetter("range_ms"))
        tracked = [(db, db.access) for db in self._databases if db.access is not None and db.access.is_cache]
        if not (ordered or tracked):
            return False
        used_bytes = self.used_bytes
        # Asked only once: the process does not shrink until the dropped caches have been freed.
        bytes_max = self.bytes_max(used_bytes)
        has_dropped = False
        while used_bytes > bytes_max and (ordered or tracked):
            if ordered:
                _drop_order(ordered.pop(0))
            else:
                tracked.pop()[0].access = None
            used_bytes, has_dropped = self.used_bytes, True
        for db, access in tracked:
            if (missing_bytes := bytes_for(db.key_count) - access.bytes_used) > 0:
                if self._has_room_for(missing_bytes):
                    access.reserve(db.key_count)
                else:
                    db.access, has_dropped = None, True
        return has_dropped


def _drop_order(db: Database) -> None:
    """Drop an index for lack of room on this node, which changes nothing about what the log has asked of all nodes."""
    logged_ms = db.range_logged_ms
    db.drop_order()
    db.range_logged_ms = logged_ms
