"""Keys in byte order, stored in blocks. Range requests read from this structure.

A separate list holds each block's last key. A lookup is a binary search in that list and one in a block. The table of
keys has no objects that a block could share, and an object for each short key would take more memory than the table.
So a block of short keys is packed into one string, and unpacked for each use.

Guarantees: each key is stored once. Adding an existing key or discarding a missing one changes nothing.
Leaves to the caller: freeing the blocks incrementally when there are very many keys.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Collection
from typing import Final

from msgspec import msgpack

from kvservice.structures.untracked import untracked

BLOCK_KEYS_MAX: Final = 64
"""A larger block is split. Each change unpacks and packs a whole block."""
BLOCK_KEYS_MIN: Final = BLOCK_KEYS_MAX // 8
"""A smaller block is merged with a neighbour if together they fill at most half a block."""
BYTES_PER_KEY: Final = 9
"""The bytes per key, with its share of a block but without its text."""
PACKED_KEY_BYTES_MAX: Final = 240
"""Keys that are longer on average stay objects, which they are in the table too."""
ARRAY_32: Final = b"\xdd"
"""In MessagePack, an array whose length follows in four bytes."""

Block = bytes | list[bytes]

_encode: Final = msgpack.Encoder().encode
_decode: Final = msgpack.Decoder().decode


def copied_bytes(keys: list[bytes]) -> int:
    """Return the length of the text that a block of these keys copies."""
    size = sum(map(len, keys))
    return size if size <= PACKED_KEY_BYTES_MAX * len(keys) else 0


def packed(keys: list[bytes]) -> Block:
    """Return a block of keys. It may be the list itself."""
    return _encode(keys) if copied_bytes(keys) else untracked(keys)


def unpacked(block: Block) -> list[bytes]:
    """Return the keys of a block. Whoever changes the list has to replace the block."""
    return _decode(block) if isinstance(block, bytes) else block


class UnsortedKeys:
    """Keys that are collected for sorting, as compactly as in blocks."""

    __slots__ = ("_long", "_short", "_short_count")

    def __init__(self) -> None:
        self._long: list[bytes] = untracked([])
        self._short = bytearray()
        self._short_count = 0

    def __len__(self) -> int:
        return self._short_count + len(self._long)

    def append(self, key: bytes) -> None:
        """Add a key."""
        if len(key) > PACKED_KEY_BYTES_MAX:
            self._long.append(key)
        else:
            self._short += _encode(key)
            self._short_count += 1

    def in_order(self) -> list[bytes]:
        """Return the keys, sorted."""
        return sorted(unpacked(ARRAY_32 + self._short_count.to_bytes(4) + self._short) + self._long)


class SortedKeys:
    """A sorted set of keys."""

    __slots__ = ("_lasts", "blocks")

    def __init__(self) -> None:
        self.blocks: list[Block] = untracked([])
        """No block is empty."""
        self._lasts: list[bytes] = untracked([])
        """The last key of each block."""

    def add(self, key: bytes) -> None:
        """Insert a key. Hot path."""
        blocks, lasts = self.blocks, self._lasts
        number = bisect_left(lasts, key)
        if number < len(lasts):
            keys = unpacked(blocks[number])
            at = bisect_left(keys, key)
            if keys[at] == key:
                return
            keys.insert(at, key)
            if len(keys) > BLOCK_KEYS_MAX:
                half = len(keys) // 2
                self._replace(number, number + 1, [keys[:half], keys[half:]])
            else:
                blocks[number] = packed(keys)
        elif blocks and len(keys := unpacked(blocks[-1])) < BLOCK_KEYS_MAX:
            blocks[-1], lasts[-1] = packed([*keys, key]), key
        else:
            # Start a new block instead of splitting, so that ascending inserts leave full blocks.
            self.append([key])

    def append(self, keys: list[bytes]) -> None:
        """Append sorted keys that are greater than all others."""
        parts = [keys[start : start + BLOCK_KEYS_MAX] for start in range(0, len(keys), BLOCK_KEYS_MAX)]
        self._replace(len(self.blocks), len(self.blocks), parts)

    def discard(self, key: bytes) -> None:
        """Remove a key. Hot path."""
        number = bisect_left(self._lasts, key)
        if number == len(self._lasts):
            return
        keys = unpacked(self.blocks[number])
        at = bisect_left(keys, key)
        if keys[at] != key:
            return
        del keys[at]
        if not keys:
            self._replace(number, number + 1, [])
            return
        self.blocks[number] = packed(keys)
        if at == len(keys):
            self._lasts[number] = keys[-1]
        if len(keys) < BLOCK_KEYS_MIN:
            self._join(number)

    def discard_all(self, keys: Collection[bytes]) -> None:
        """Remove many adjacent keys, faster than one by one."""
        if not keys:
            return
        gone = frozenset(keys)
        first, last = bisect_left(self._lasts, min(gone)), bisect_left(self._lasts, max(gone))
        kept = [[key for key in unpacked(block) if key not in gone] for block in self.blocks[first : last + 1]]
        self._replace(first, last + 1, [part for part in kept if part])
        if first < len(self.blocks):
            self._join(first)

    def _replace(self, first: int, end: int, parts: list[list[bytes]]) -> None:
        self.blocks[first:end] = map(packed, parts)
        self._lasts[first:end] = [part[-1] for part in parts]

    def _join(self, number: int) -> None:
        """Merge a shrunken block with a neighbour if both are small."""
        first = max(0, number - 1)
        if first + 1 < len(self.blocks):
            keys = unpacked(self.blocks[first]) + unpacked(self.blocks[first + 1])
            if len(keys) <= BLOCK_KEYS_MAX // 2:
                self._replace(first, first + 2, [keys])

    def from_first(self, first: bytes, end: bytes | None, count: int) -> list[bytes]:
        """Return up to ``count`` keys of [first, end) in ascending order. An ``end`` of None is unbounded."""
        found: list[bytes] = []
        for number in range(bisect_left(self._lasts, first), len(self.blocks)):
            block = unpacked(self.blocks[number])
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
        for block in map(unpacked, reversed(self.blocks[max(0, number - count - 1) : number])):
            stop = len(block) if end is None or block[-1] < end else bisect_left(block, end)
            start = max(0 if block[0] >= first else bisect_left(block, first), stop - count + len(found))
            found += reversed(block[start:stop])
            if block[0] < first or len(found) == count:
                break
        return found
