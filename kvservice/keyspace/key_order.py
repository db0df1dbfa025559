"""The sorted index of a database's keys: built on the first range request, and maintained while it is used.

The index is local to a node and is not replicated state. While it exists, the database reports each inserted and
removed key to it; overwriting a key costs nothing.

It is built incrementally by a sample sort: list the keys, choose some as bounds, distribute the keys into
the partitions between the bounds, sort each partition into blocks, and apply the changes made in the meantime. That
is much faster than inserting the keys one by one.

A node without room for the index finds each page by a ``RangePass`` over all keys instead.

Guarantees: a complete index has each stored key exactly once.
Leaves to the caller: its memory (keyspace/read_caches), dropping an index that has long been unused
(dispatch/slicing/key_orders), and freeing it incrementally (keyspace/lazy_free).
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Iterable
from typing import Final, NamedTuple

from kvservice.keyspace.key_table import PLACES, KeyTable
from kvservice.structures.sorted_keys import (
    BLOCK_KEYS_MAX,
    BYTES_PER_KEY,
    Block,
    SortedKeys,
    UnsortedKeys,
    copied_bytes,
    packed,
    unpacked,
)

BLOCK_BYTES: Final = BLOCK_KEYS_MAX * BYTES_PER_KEY
COLLECTION_BLOCKS: Final = 8
"""Freeing one block of keys takes as long as freeing this many blocks of a collection."""
PARTITION_KEYS: Final = 256
PARTITIONS_MAX: Final = 4096
KEYS_LISTED: Final = 512
"""About so many keys are listed in one step."""
SAMPLES_PER_PARTITION: Final = 2
"""With this many samples, a partition rarely gets five times as many keys as the others."""
MEASURED_KEYS: Final = 128
"""The size of an index is estimated from so many keys, in about 0.2 ms."""
LATE_KEY_BYTES: Final = 80
"""What a key that changes during the build takes until the end, beyond its text."""
SPARE_KEYS: Final = 256
"""A pass keeps so many keys beyond the page, to take the place of those that are deleted before it ends."""


def order_bytes(table: KeyTable, late_count: int = 0) -> int:
    """Estimate the size of the index of a table, with that of so many changes during its build."""
    sample = [table.key_at(rank) for rank in range(0, len(table), len(table) // MEASURED_KEYS + 1)]
    # Long and short keys tend to lie in different blocks, so their average says nothing about what is copied.
    text_bytes = sum([copied_bytes([key]) for key in sample]) // max(1, len(sample))
    return (BYTES_PER_KEY + text_bytes) * len(table) + (LATE_KEY_BYTES + text_bytes) * late_count


class KeyOrder(SortedKeys):
    """The complete sorted index."""

    __slots__ = ()

    @property
    def cost(self) -> int:
        """The size in bytes, for lazy free."""
        return BLOCK_BYTES * len(self.blocks)

    def free(self, blocks: int) -> bool:
        """Free part of a dropped index; return whether more is left."""
        self._replace(-max(1, blocks // COLLECTION_BLOCKS), len(self.blocks), [])
        return bool(self.blocks)


class KeyOrderBuilder:
    """A sorted index that is still being built. The database updates it like a complete one."""

    __slots__ = (
        "_bounds", "_is_sorted", "_late", "_listed", "_offset", "_partitions", "_place", "_sample", "_step",
        "_table", "made",
    )  # fmt: skip

    def __init__(self, table: KeyTable) -> None:
        key_count = len(table)
        self.made = KeyOrder()
        partitions = min(PARTITIONS_MAX, key_count // PARTITION_KEYS + 1)
        self._step = key_count // (SAMPLES_PER_PARTITION * partitions) + 1
        """Every ``_step``-th key is a sample."""
        self._offset = 0
        """Keys to skip before the next sample."""
        self._sample: list[bytes] = []
        self._table: KeyTable | None = table
        """None once it is listed, because lazy free waits for a table that something refers to."""
        self._place = 0
        """Where the listing goes on."""
        self._listed: list[Block] = []
        """Listed keys that are not in a partition yet."""
        self._bounds: list[bytes] | None = None
        self._partitions: list[UnsortedKeys] = []
        """The unsorted partitions, in reverse order: the last has the smallest keys."""
        self._late: dict[bytes, bool] = {}
        """Keys inserted or removed since the build began, and whether each exists now."""
        self._is_sorted = False
        """Whether all partitions are sorted, so that only ``_late`` remains to be applied."""

    @property
    def late_count(self) -> int:
        """How many changes wait for the end of the build."""
        return len(self._late)

    def add(self, key: bytes) -> None:
        """Record an inserted key."""
        self._note(key, is_there=True)

    def discard(self, key: bytes) -> None:
        """Record a removed key."""
        self._note(key, is_there=False)

    def discard_all(self, keys: Iterable[bytes]) -> None:
        """Record removed keys."""
        for key in keys:
            self._note(key, is_there=False)

    def _note(self, key: bytes, *, is_there: bool) -> None:
        if self._is_sorted:
            self._late.pop(key, None)
            # Apply the change at once. Otherwise a high write rate could keep the build from ever finishing.
            self._apply(key, is_there)
        else:
            self._late[key] = is_there

    def _apply(self, key: bytes, is_there: bool) -> None:
        self.made.discard(key)
        if is_there:
            self.made.add(key)

    @property
    def cost(self) -> int:
        """The size in bytes, for lazy free."""
        return BLOCK_BYTES * (len(self._partitions) + len(self._listed) + len(self.made.blocks))

    def free(self, blocks: int) -> bool:
        """Free part of a dropped index; return whether more is left."""
        for lists in (self._listed, self._partitions):
            if lists:
                del lists[-max(1, blocks // COLLECTION_BLOCKS) :]
                return True
        return self.made.free(blocks)

    def go_on(self, budget_keys: int) -> bool:
        """Continue the build for about ``budget_keys`` keys; return whether ``made`` is complete."""
        while budget_keys > 0:
            if self._table is not None:
                budget_keys -= self._list_keys(self._table)
            elif self._bounds is None:
                budget_keys -= self._choose_bounds()
            elif self._listed:
                budget_keys -= self._distribute(self._bounds)
            elif self._partitions:
                partition = self._partitions.pop().in_order()
                self.made.append(partition)
                budget_keys -= len(partition)
            elif self._late:
                self._is_sorted = True
                self._apply(*self._late.popitem())
                budget_keys -= 1
            else:
                return True
        return False

    def _list_keys(self, table: KeyTable) -> int:
        first, self._place = self._place, table.advance(self._place, PLACES, KEYS_LISTED)
        keys = table.keys_in(first, self._place)
        if self._place == PLACES:
            self._table = None
        self._listed.append(packed(keys))
        self._sample += keys[self._offset :: self._step]
        self._offset = (self._offset - len(keys)) % self._step
        return 1 + len(keys) // 4

    def _choose_bounds(self) -> int:
        """Choose bounds that split the keys into partitions of similar size."""
        self._sample.sort()
        self._bounds = self._sample[SAMPLES_PER_PARTITION::SAMPLES_PER_PARTITION]
        self._partitions = [UnsortedKeys() for _ in range(len(self._bounds) + 1)]
        return len(self._sample)

    def _distribute(self, bounds: list[bytes]) -> int:
        keys = unpacked(self._listed.pop())
        partitions = self._partitions
        for key in keys:
            partitions[-1 - bisect_right(bounds, key)].append(key)
        return len(keys)


class PageQuery(NamedTuple):
    """Asks for the first ``count_max`` stored keys of [first, end), or for the last. An end of None is unbounded."""

    first: bytes
    end: bytes | None
    count_max: int
    reverse: bool


class RangePass:
    """Finds the keys of one page without an index: it reads all keys in steps, and keeps only the best.

    The result is that of the moment at which the pass ends, if ``note`` was called for every key that was inserted
    since it began.
    """

    def __init__(self, table: KeyTable, query: PageQuery) -> None:
        self.table = table
        self.query = query
        self._place = 0
        """Where the pass goes on."""
        self._first, self._end = query.first, query.end
        """The part of the range that can still contribute."""
        self._kept: set[bytes] = set()
        self._noted: set[bytes] = set()
        self.last: bytes | None = None
        """Keys of the range beyond this one were discarded. None if there are none."""

    def note(self, key: bytes) -> None:
        """Record a key that may be about to be inserted."""
        if self._first <= key and (self._end is None or key < self._end):
            self._noted.add(key)

    def go_on(self, budget_keys: int) -> bool:
        """Read about ``budget_keys`` keys; return whether the pass has ended."""
        table, first, end = self.table, self._first, self._end
        start, self._place = self._place, table.advance(self._place, PLACES, budget_keys)
        keys = table.keys_in(start, self._place)
        keys += [key for key in self._noted if key in table]
        self._noted.clear()
        self._kept.update([key for key in keys if first <= key and (end is None or key < end)])
        kept_max = self.query.count_max + SPARE_KEYS
        if len(self._kept) > 2 * kept_max:
            best = sorted(self._kept, reverse=self.query.reverse)[:kept_max]
            self._kept, self.last = set(best), best[-1]
            if self.query.reverse:
                self._first = best[-1]
            else:
                self._end = best[-1] + b"\0"
        return self._place == PLACES

    def found(self) -> list[bytes]:
        """Return the keys of an ended pass in the order of the query. After many deletions they end at ``last``."""
        stored = [key for key in self._kept if key in self.table]
        return sorted(stored, reverse=self.query.reverse)[: self.query.count_max]
