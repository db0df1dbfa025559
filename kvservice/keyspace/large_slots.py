"""An index of a large slot's keys by SCAN position, with which SCAN, KEYS and snapshots take it in slices.

All keys with the same hash tag share a slot. The jobs of a queue, for example, can be a million keys, which take 0.4 s
to sort. A slot with ``LARGE_SLOT_KEYS`` keys gets an index: lists of keys by the upper 16 bits of their position,
which is their CRC-32.

Guarantees: adding or removing a key takes under a microsecond for up to a million keys. A scan visits only the keys
that it returns and the empty lists between them.
Leaves to the caller: reporting every inserted and removed key (Database does).
"""

from __future__ import annotations

from binascii import crc32
from collections.abc import Iterable, Mapping, Sequence, Sized
from itertools import chain, filterfalse
from typing import Final

from kvservice.structures.untracked import untracked

LARGE_SLOT_KEYS: Final = 4096
"""At this size building the index takes a millisecond, and sorting on each call would take longer."""
SMALL_SLOT_KEYS: Final = 1024
"""The index is dropped below this size. The gap between the two bounds avoids rebuilding it repeatedly."""
LIST_BITS: Final = 16
LISTS: Final = 1 << 16
BYTES_PER_KEY: Final = 100
"""The worst case, with one list per key. At a million keys it is 16 bytes."""
WALKED_KEYS_MIN: Final = 2 * LARGE_SLOT_KEYS
"""A smaller slot is copied at once, in a few ms, because going through its mostly empty lists takes as long."""
FREED_KEYS_PER_BLOCK: Final = 4


class LargeSlot:
    """An index of the keys of one slot."""

    __slots__ = ("lists",)

    def __init__(self, keys: Iterable[bytes]) -> None:
        self.lists: dict[int, list[bytes]] = untracked({})
        for key in keys:
            self.add(key)

    @property
    def cost(self) -> int:
        """The memory of the lists without their items, for keyspace/lazy_free."""
        return BYTES_PER_KEY * len(self.lists)

    def free(self, blocks: int) -> bool:
        """Free a part of a dropped index; return whether more is left."""
        budget = FREED_KEYS_PER_BLOCK * blocks
        while self.lists and budget > 0:
            budget -= len(self.lists.popitem()[1])
        return bool(self.lists)

    def add(self, key: bytes) -> None:
        """Add a key that is new in the slot."""
        number = crc32(key) >> LIST_BITS
        keys = self.lists.get(number)
        if keys is None:
            self.lists[number] = untracked([key])
        else:
            keys.append(key)

    def remove(self, key: bytes) -> None:
        """Forget a key that has left the slot."""
        number = crc32(key) >> LIST_BITS
        keys = self.lists[number]
        keys.remove(key)
        if not keys:
            del self.lists[number]

    def some_from(self, position: int, count: int) -> list[bytes]:
        """Return ``count`` or more keys, if there are as many, from a position on and wrapping around; unsorted."""
        found: list[bytes] = []
        first = position >> LIST_BITS
        for number in range(first, first + LISTS):
            found += self.lists.get(number & (LISTS - 1), ())
            if len(found) >= count:
                break
        return found


class LargeSlotWalk:
    """Hands out the keys that a large slot had at one moment, each once and in no particular order.

    The caller calls ``take_around`` before any key of the slot changes. So the lists that are not handed out yet, and
    the values and expiry times of their keys, are still as they were.
    """

    __slots__ = ("_early", "_index", "_next", "_size")

    def __init__(self, index: LargeSlot, size: int) -> None:
        self._index = index
        self._size = size
        self._next = 0
        self._early: set[int] = untracked(set())
        """The numbers of the lists that were handed out before their turn."""

    @property
    def is_done(self) -> bool:
        """Whether all keys have been handed out."""
        return self._next == LISTS

    def take_around(self, key: bytes) -> Sequence[bytes]:
        """Return the keys in the list of a key, unless they are handed out already."""
        number = crc32(key) >> LIST_BITS
        if number < self._next or number in self._early:
            return ()
        self._early.add(number)
        return self._index.lists.get(number, ())

    def take_next(self, count: int) -> Sequence[bytes]:
        """Go on by about ``count`` keys, and return those that are not handed out already."""
        first, self._next = self._next, min(LISTS, self._next + 1 + count * LISTS // self._size)
        numbers = filterfalse(self._early.__contains__, range(first, self._next))
        return [*chain.from_iterable(filter(None, map(self._index.lists.get, numbers)))]


def walks_of(indexes: Mapping[int, LargeSlot], values: Sequence[Sized]) -> dict[int, LargeSlotWalk]:
    """Begin a walk of each slot of a database that is too large to be copied at once."""
    sizes = {slot: len(values[slot]) for slot in indexes}
    return {slot: LargeSlotWalk(indexes[slot], size) for slot, size in sizes.items() if size >= WALKED_KEYS_MIN}
