"""The memory that the keyspace uses, which is what ``maxmemory`` limits.

Each database sums up the costs of its keys, values and expiry times as they change (keyspace/values). The room that
buckets have to spare is part of those costs, as an average. So deleting a key lowers the sum at once, which eviction
relies on, although its bucket shrinks only later.

Guarantees: ``used_bytes`` costs a few additions per database. It is within 15 % of the growth of the process for keys
and values of all sizes (tests/kvservice/keyspace/test_memory.py measures it).
Leaves to the caller: connection buffers and the log, which are not counted.
"""

from __future__ import annotations

from collections.abc import Sequence

from kvservice.keyspace.database import Database
from kvservice.structures.sorted_keys import BYTES_PER_KEY as BYTES_IN_ORDER


class MemoryMeter:
    """Sums of bytes over all databases."""

    def __init__(self, databases: Sequence[Database]) -> None:
        self._databases = databases

    @property
    def used_bytes(self) -> int:
        """Bytes of all keys."""
        return sum([db.bytes_used for db in self._databases]) + self.overhead_bytes

    @property
    def overhead_bytes(self) -> int:
        """Bytes of the tables' trees, the access tables and the indexes."""
        size = 0
        for db in self._databases:
            if db.access is not None:
                size += db.access.bytes_used
            if db.key_count:
                size += db.table.branch_bytes + (0 if db.order is None else BYTES_IN_ORDER * db.key_count)
                size += db.expiring_hashes.cost if len(db.expiring_hashes) else 0
                size += 0 if db.indexes is None else db.indexes.cost
        return size
