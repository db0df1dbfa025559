"""The order of the keys of one database: made when somebody asks for a range, kept up to date while it is used.

It is local to a node and no part of the state. While there is one, a database tells it of each key that is new or gone;
overwriting a key costs nothing.

Making it, in slices: the keys are listed slot by slot; some of them are chosen as bounds; the keys are shared out among
heaps that lie between two bounds; each heap is sorted and becomes a block; and what has come and gone meanwhile is made
up for. That takes half the time of adding the keys one by one.

Guarantees: an order that is whole has each key that is stored, once.
Leaves to the caller: dropping it when nobody has used it for long (dispatch/slicing/key_orders), and freeing it in
slices (keyspace/lazy_free).
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Collection, Iterable, Sequence
from typing import Final

from kvservice.structures.sorted_keys import BLOCK_KEYS_MAX, BYTES_PER_KEY, SortedKeys

BLOCK_BYTES: Final = BLOCK_KEYS_MAX * BYTES_PER_KEY
COLLECTION_BLOCKS: Final = 64
"""Freeing a block of keys takes as long as so many of a collection."""
HEAP_KEYS: Final = BLOCK_KEYS_MAX // 2
HEAPS_MAX: Final = 4096
SLOTS_LISTED: Final = 16
"""At once: a part of their number."""
SAMPLES_PER_HEAP: Final = 2
"""With so many, hardly a heap gets five times as many keys as others."""


class KeyOrder(SortedKeys):
    """The keys of a database in order."""

    __slots__ = ()

    @property
    def cost(self) -> int:
        """Return the bytes that it takes, for the reaper."""
        return BLOCK_BYTES * len(self.blocks)

    def free(self, blocks: int) -> bool:
        """Free a part of an order that nobody uses any more; return whether there is more."""
        del self.blocks[-max(1, blocks // COLLECTION_BLOCKS) :]
        return bool(self.blocks)


class OrderInMaking:
    """An order that is not whole yet, as a database sees it."""

    __slots__ = (
        "_bounds",
        "_heaps",
        "_is_sorted",
        "_late",
        "_offset",
        "_parts",
        "_sample",
        "_slot",
        "_slots",
        "_step",
        "made",
    )

    def __init__(self, slots: Sequence[Collection[bytes]], key_count: int) -> None:
        self.made = KeyOrder()
        heaps = min(HEAPS_MAX, key_count // HEAP_KEYS + 1)
        self._step = key_count // (SAMPLES_PER_HEAP * heaps) + 1
        """One key in so many is a sample."""
        self._offset = 0
        """So many keys come before the next sample."""
        self._sample: list[bytes] = []
        self._slots = slots
        self._slot = 0
        """The slots before it are listed."""
        self._parts: list[list[bytes]] = []
        """Keys that are listed and in no heap, by slot."""
        self._bounds: list[bytes] | None = None
        self._heaps: list[list[bytes]] = []
        """Those that are not sorted: the last one has the first keys."""
        self._late: dict[bytes, bool] = {}
        """Keys that have come or gone since the beginning, and whether they are there."""
        self._is_sorted = False
        """Whether all heaps are: only late keys are missing."""

    def add(self, key: bytes) -> None:
        """Note a key that is new."""
        self._note(key, is_there=True)

    exchange = add

    def discard(self, key: bytes) -> None:
        """Note a key that has gone."""
        self._note(key, is_there=False)

    def discard_all(self, keys: Iterable[bytes]) -> None:
        """Note keys that have gone."""
        for key in keys:
            self._note(key, is_there=False)

    def _note(self, key: bytes, *, is_there: bool) -> None:
        self._late.pop(key, None)  # the dict would keep the object that it has
        if self._is_sorted:
            # Else who writes very much could keep the order from being whole for ever.
            self._make_up_for(key, is_there)
        else:
            self._late[key] = is_there

    def _make_up_for(self, key: bytes, is_there: bool) -> None:
        self.made.discard(key)
        if is_there:
            self.made.add(key)

    @property
    def cost(self) -> int:
        """Return the bytes that it takes, for the reaper."""
        return BLOCK_BYTES * (len(self._heaps) + len(self._parts) + len(self.made.blocks))

    def free(self, blocks: int) -> bool:
        """Free a part of an order that nobody uses any more; return whether there is more."""
        for lists in (self._parts, self._heaps):
            if lists:
                del lists[-max(1, blocks // COLLECTION_BLOCKS) :]
                return True
        return self.made.free(blocks)

    def go_on(self, budget_keys: int) -> bool:
        """Do the work of about so many keys; tell whether ``made`` is whole."""
        while budget_keys > 0:
            if self._slot < len(self._slots):
                budget_keys -= self._list_slots()
            elif self._bounds is None:
                budget_keys -= self._choose_bounds()
            elif self._parts:
                budget_keys -= self._share_out(self._bounds, budget_keys)
            elif self._heaps:
                heap = self._heaps.pop()
                heap.sort()
                self.made.append(heap)
                budget_keys -= len(heap)
            elif self._late:
                self._is_sorted = True
                self._make_up_for(*self._late.popitem())
                budget_keys -= 1
            else:
                return True
        return False

    def _list_slots(self) -> int:
        some = [list(keys) for slot in range(self._slot, self._slot + SLOTS_LISTED) if (keys := self._slots[slot])]
        self._slot += SLOTS_LISTED
        self._parts += some
        count = 0
        for keys in some:
            self._sample += keys[self._offset :: self._step]
            self._offset = (self._offset - len(keys)) % self._step
            count += len(keys)
        return 1 + count // 4

    def _choose_bounds(self) -> int:
        """Choose keys that have about as many between them everywhere."""
        self._sample.sort()
        self._bounds = self._sample[SAMPLES_PER_HEAP::SAMPLES_PER_HEAP]
        self._heaps = [[] for _ in range(len(self._bounds) + 1)]
        return len(self._sample)

    def _share_out(self, bounds: list[bytes], budget_keys: int) -> int:
        keys = self._parts.pop()
        if len(keys) > budget_keys:
            self._parts.append(keys[budget_keys:])
            del keys[budget_keys:]
        heaps = self._heaps
        for key in keys:
            heaps[-1 - bisect_right(bounds, key)].append(key)
        return len(keys)
