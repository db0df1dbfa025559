"""Keys in byte order, stored in blocks. Range requests read from this structure.

A block is a list, and a separate list holds each block's last key. A lookup is a binary search in that list and one in
a block, and an insert moves a few hundred pointers. The key objects are stored without copying them.

Guarantees: each key is stored once. Adding an existing key or discarding a missing one changes nothing.
Leaves to the caller: freeing ``blocks`` incrementally when there are very many keys.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Collection
from typing import Final

from kvservice.structures.untracked import untracked

BLOCK_KEYS_MAX: Final = 512
"""A larger block is split. Insert time hardly differs between 64 and 2,048 keys."""
BLOCK_KEYS_MIN: Final = BLOCK_KEYS_MAX // 8
"""A smaller block is merged with a neighbour if together they fill at most half a block."""
BYTES_PER_KEY: Final = 9
"""The bytes per key, with the spare capacity of the blocks but without the key object."""


class SortedKeys:
    """A sorted set of keys."""

    __slots__ = ("_lasts", "blocks")

    def __init__(self) -> None:
        self.blocks: list[list[bytes]] = []
        """No block is empty."""
        self._lasts: list[bytes] = []
        """The last key of each block."""

    def add(self, key: bytes) -> None:
        """Insert a key. Hot path."""
        blocks, lasts = self.blocks, self._lasts
        number = bisect_left(lasts, key)
        if number < len(lasts):
            block = blocks[number]
            at = bisect_left(block, key)
            if block[at] == key:
                return
            block.insert(at, key)
            if len(block) > BLOCK_KEYS_MAX:
                half = len(block) // 2
                blocks.insert(number, untracked(block[:half]))
                lasts.insert(number, block[half - 1])
                del block[:half]
        elif blocks and len(blocks[-1]) < BLOCK_KEYS_MAX:
            blocks[-1].append(key)
            lasts[-1] = key
        else:
            # Start a new block instead of splitting, so that ascending inserts leave full blocks.
            blocks.append(untracked([key]))
            lasts.append(key)

    def append(self, keys: list[bytes]) -> None:
        """Append sorted keys that are greater than all others."""
        for start in range(0, len(keys), BLOCK_KEYS_MAX):
            block = untracked(keys[start : start + BLOCK_KEYS_MAX])
            self.blocks.append(block)
            self._lasts.append(block[-1])

    def discard(self, key: bytes) -> None:
        """Remove a key. Hot path."""
        number = bisect_left(self._lasts, key)
        if number == len(self._lasts):
            return
        block = self.blocks[number]
        at = bisect_left(block, key)
        if block[at] != key:
            return
        del block[at]
        if len(block) < BLOCK_KEYS_MIN:
            self._join(number)
        elif at == len(block):
            self._lasts[number] = block[-1]

    def discard_all(self, keys: Collection[bytes]) -> None:
        """Remove many adjacent keys, faster than one by one."""
        if not keys:
            return
        gone = frozenset(keys)
        first, last = bisect_left(self._lasts, min(gone)), bisect_left(self._lasts, max(gone))
        kept = [[key for key in block if key not in gone] for block in self.blocks[first : last + 1]]
        self.blocks[first : last + 1] = kept = [untracked(block) for block in kept if block]
        self._lasts[first : last + 1] = [block[-1] for block in kept]
        if first < len(self.blocks):
            self._join(first)

    def _join(self, number: int) -> None:
        """Merge a shrunken block with a neighbour if both are small; drop it if it is empty."""
        blocks = self.blocks
        if not blocks[number]:
            del blocks[number], self._lasts[number]
            return
        self._lasts[number] = blocks[number][-1]
        first = max(0, number - 1)
        if first + 1 < len(blocks) and len(blocks[first]) + len(blocks[first + 1]) <= BLOCK_KEYS_MAX // 2:
            blocks[first] += blocks.pop(first + 1)
            del self._lasts[first]

    def from_first(self, first: bytes, end: bytes | None, count: int) -> list[bytes]:
        """Return up to ``count`` keys of [first, end) in ascending order. An ``end`` of None is unbounded."""
        found: list[bytes] = []
        for number in range(bisect_left(self._lasts, first), len(self.blocks)):
            block = self.blocks[number]
            start = 0 if found or block[0] >= first else bisect_left(block, first)
            stop = len(block) if end is None or self._lasts[number] < end else bisect_left(block, end)
            found += block[start : min(stop, start + count - len(found))]
            if stop < len(block) or len(found) == count:
                break
        return found

    def from_last(self, first: bytes, end: bytes | None, count: int) -> list[bytes]:
        """Return up to ``count`` keys of [first, end) in descending order. An ``end`` of None is unbounded."""
        found: list[bytes] = []
        number = len(self.blocks) if end is None else bisect_left(self._lasts, end) + 1
        for block in reversed(self.blocks[max(0, number - count - 1) : number]):
            stop = len(block) if end is None or block[-1] < end else bisect_left(block, end)
            start = max(0 if block[0] >= first else bisect_left(block, first), stop - count + len(found))
            found += reversed(block[start:stop])
            if block[0] < first or len(found) == count:
                break
        return found
