"""The sorted index of a database's keys: built on the first range request, and maintained while it is used.

The index is local to a node and is not replicated state. While it exists, the database reports each inserted and
removed key to it; overwriting a key costs nothing.

It is built incrementally by a sample sort: list the keys, choose some as bounds, distribute the keys into
the partitions between the bounds, sort each partition into blocks, and apply the changes made in the meantime. That
is much faster than inserting the keys one by one.

Guarantees: a complete index has each stored key exactly once.
Leaves to the caller: dropping an index that has long been unused (dispatch/slicing/key_orders), and freeing it
incrementally (keyspace/lazy_free).
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Iterable
from typing import Final

from kvservice.keyspace.key_table import PLACES, KeyTable
from kvservice.structures.sorted_keys import (
    BLOCK_KEYS_MAX,
    BYTES_PER_KEY,
    Block,
    SortedKeys,
    UnsortedKeys,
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
