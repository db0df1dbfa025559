"""An index of a large slot's keys by SCAN position, so that SCAN does not sort the whole slot on each call.

All keys with the same hash tag share a slot. The jobs of a queue, for example, can be a million keys, which take 0.4 s
to sort. A slot with ``LARGE_SLOT_KEYS`` keys gets an index: lists of keys by the upper 16 bits of their position,
which is their CRC-32.

Guarantees: adding or removing a key takes under a microsecond for up to a million keys. A scan visits only the keys
that it returns and the empty lists between them.
Leaves to the caller: reporting every inserted and removed key (Database does).
"""

from __future__ import annotations

from binascii import crc32
from collections.abc import Iterable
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


class LargeSlot:
    """An index of the keys of one slot."""

    __slots__ = ("lists",)

    def __init__(self, keys: Iterable[bytes]) -> None:
        self.lists: dict[int, list[bytes]] = untracked({})
        for key in keys:
            self.add(key)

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

    def from_position(self, position: int, count: int) -> list[tuple[int, bytes]]:
        """Return at least ``count`` (position, key) from a position on, in order, if there are as many."""
        found: list[tuple[int, bytes]] = []
        for number in range(position >> LIST_BITS, LISTS):
            keys = self.lists.get(number)
            if keys:
                found += sorted([(place, key) for key in keys if (place := crc32(key)) >= position])
                if len(found) > count:
                    break
        return found
