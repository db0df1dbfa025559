"""The memory that the keyspace uses, which is what ``maxmemory`` limits.

Each database sums up the costs of its keys, values and expiry times as they change (keyspace/values). The room that
buckets have to spare is part of those costs, as an average. So deleting a key lowers the sum at once, which eviction
relies on, although its bucket shrinks only later.

A key's copy in the sorted index counts at most what the compact table has saved on that key, compared with a dict of
objects. Released versions count no more than that, and an upgrade must not cause evictions.

Guarantees: ``used_bytes`` costs a few additions per database. It is within 15 % of the growth of the process for keys
and values of all sizes (tests/kvservice/keyspace/test_memory.py measures it). No log entry depends on it.
Leaves to the caller: calling ``refresh`` ten times a second. Connection buffers and the log are not counted.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from kvservice.keyspace.access import CELLS_MIN
from kvservice.keyspace.database import Database
from kvservice.keyspace.values import EXPIRY_BYTES, cost_of, key_cost, object_cost
from kvservice.structures import List
from kvservice.structures.sorted_keys import BYTES_PER_KEY as BYTES_IN_ORDER
from kvservice.structures.sorted_keys import copied_bytes

TREE_BYTES_PER_KEY_MAX: Final = 32
ACCESS_BYTES_PER_KEY_MAX: Final = 24
"""The tree and the access table do not shrink with each key, so they count only up to these sizes. Otherwise a limit
below their size would evict every key. The tree's fixed part is half a megabyte; the table has 16 to 32 bytes a key."""

SAMPLED_KEYS: Final = 256
"""About half a millisecond of work."""
REFRESHES_PER_SAMPLE: Final = 10

DICT_ENTRY_BYTES: Final = 26
"""What a key takes in a dict that is full. The average is 37, which is the margin for sampling errors."""
DICT_INTEGER_BYTES: Final = 32
DICT_EXPIRY_BYTES: Final = 24
SMALL_LIST_BYTES_MAX: Final = 256
LIST_DIFFERENCE_BYTES: Final = 48
"""A small list takes so much more as objects, and a larger one may take so much less."""
BYTEARRAY_DIFFERENCE_BYTES: Final = 32
"""The header of a bytearray's content."""


class MemoryMeter:
    """Sums of bytes over all databases."""

    def __init__(self, databases: Sequence[Database]) -> None:
        self._databases = databases
        self.extra_key_bytes = 0
        """What each key counts beyond its cost, for its copy in the sorted index. It is an average."""
        self._sampled_for: object = None
        self._refreshes = 0

    @property
    def used_bytes(self) -> int:
        """Bytes of all keys."""
        return self.key_bytes + self.overhead_bytes

    @property
    def key_bytes(self) -> int:
        """The part of ``used_bytes`` that changes with each key."""
        extra_bytes = self.extra_key_bytes
        return sum([db.bytes_used + extra_bytes * db.key_count for db in self._databases])

    @property
    def overhead_bytes(self) -> int:
        """Bytes of the tables' trees, the access tables and the indexes."""
        size = 0
        for db in self._databases:
            keys = db.key_count
            if db.access is not None:
                size += min(db.access.bytes_used, 4 * CELLS_MIN + ACCESS_BYTES_PER_KEY_MAX * keys)
            if keys:
                size += min(db.table.branch_bytes, TREE_BYTES_PER_KEY_MAX * keys)
                size += 0 if db.order is None else BYTES_IN_ORDER * keys
                size += db.expiring_hashes.cost if len(db.expiring_hashes) else 0
                size += 0 if db.indexes is None else db.indexes.cost
        return size

    def refresh(self) -> None:
        """Update ``extra_key_bytes``: once a second, and after large changes."""
        databases = [db for db in self._databases if db.key_count and db.order is not None]
        keys = sum([db.key_count for db in self._databases]) if databases else 0
        self._refreshes += 1
        sampled_for = len(databases), keys.bit_length(), self._refreshes // REFRESHES_PER_SAMPLE
        if sampled_for == self._sampled_for:
            return
        self._sampled_for, size = sampled_for, 0
        for db in databases:
            ranks = range(0, db.key_count, keys // SAMPLED_KEYS + 1)
            sample = [db.table.key_at(rank) for rank in ranks]
            extra_bytes = min(sum([_saved_bytes(db, key) for key in sample]), copied_bytes(sample))
            size += extra_bytes * db.key_count // len(sample)
        self.extra_key_bytes = max(0, size) // max(1, keys)


def _saved_bytes(db: Database, key: bytes) -> int:
    """Return a low estimate of how much more a stored key would take in a dict of objects."""
    size = object_cost(len(key)) + DICT_ENTRY_BYTES - key_cost(key)
    value = db.table[key]
    if type(value) is bytes:
        size += object_cost(len(value)) - cost_of(value)
    elif type(value) is int:
        size += DICT_INTEGER_BYTES - cost_of(value)
    elif type(value) is bytearray:
        size -= BYTEARRAY_DIFFERENCE_BYTES
    elif type(value) is List:
        size += LIST_DIFFERENCE_BYTES if value.cost <= SMALL_LIST_BYTES_MAX else -LIST_DIFFERENCE_BYTES
    return size if db.stored_expiry(key) is None else size + DICT_EXPIRY_BYTES - EXPIRY_BYTES
