"""The memory that the keyspace uses, which is what ``maxmemory`` limits.

Each database sums up the costs of its keys, values and expiry times as they change (keyspace/values). The room that
buckets have to spare is part of those costs, as an average. So deleting a key lowers the sum at once, which eviction
relies on, although its bucket shrinks only later.

Guarantees: ``used_bytes`` costs a few additions per database. It is within 15 % of the growth of the process for keys
and values of all sizes (tests/kvservice/keyspace/test_memory.py measures it). No log entry depends on it.
Leaves to the caller: counting connection buffers, the log, and the caches of reads (keyspace/read_caches).
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from kvservice.keyspace.access import CELLS_MIN
from kvservice.keyspace.database import Database

TREE_BYTES_PER_KEY_MAX: Final = 32
ACCESS_BYTES_PER_KEY_MAX: Final = 24
"""The tree and the access table do not shrink with each key, so they count only up to these sizes. Otherwise a limit
below their size would evict every key. The tree's fixed part is half a megabyte; the table has 16 to 32 bytes a key."""


class MemoryMeter:
    """Sums of bytes over all databases."""

    def __init__(self, databases: Sequence[Database]) -> None:
        self._databases = databases

    @property
    def used_bytes(self) -> int:
        """Bytes of all keys."""
        return self.key_bytes + self.overhead_bytes

    @property
    def key_bytes(self) -> int:
        """The part of ``used_bytes`` that changes with each key."""
        return sum([db.bytes_used for db in self._databases])

    @property
    def overhead_bytes(self) -> int:
        """Bytes of the tables' trees, the access tables of the eviction policy, and the secondary indexes."""
        size = 0
        for db in self._databases:
            keys = db.key_count
            if db.access is not None and not db.access.is_cache:
                size += min(db.access.bytes_used, 4 * CELLS_MIN + ACCESS_BYTES_PER_KEY_MAX * keys)
            if keys:
                size += min(db.table.branch_bytes, TREE_BYTES_PER_KEY_MAX * keys)
                size += db.expiring_hashes.cost if len(db.expiring_hashes) else 0
                size += 0 if db.indexes is None else db.indexes.cost
        return size
