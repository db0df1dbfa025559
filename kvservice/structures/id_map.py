"""A sorted map from integer ids to values, for a stream's entries and for pending entries lists.

Ids mostly arrive in ascending order and leave from the front. They are stored in copy-on-write blocks of at most
``FULL`` ids. Copies share the blocks, and the pages that list them.

Guarantees: lookup, insert and removal take O(log n), and O(1) at either end. ``digest`` reads the content of at most
``UNSUMMED_MAX`` blocks and a 64th of the others, because the writes compute the rest.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Callable, Iterator
from itertools import compress, islice
from typing import Any, Final, Self
from weakref import WeakSet

from kvservice.structures.id_blocks import ALL as ALL
from kvservice.structures.id_blocks import FULL as FULL
from kvservice.structures.id_blocks import IdBlock, IdBlocks, pair_digest
from kvservice.structures.untracked import untracked

FACTOR: Final = 0x9E3779B1
UNSUMMED_MAX: Final = 32
"""How many blocks of a large map may lack their digest. Computing one takes up to 0.1 ms."""
FREED_COST: Final = 10
"""Freeing a block takes as long as freeing this many blocks of another collection, in which ``free`` counts."""


class Block[Held](IdBlock[Held]):
    """A block of ids with their values, and the owner that may change it in place."""

    __slots__ = ()

    def __init__(self, ids: list[int], values: list[Held], owner: object) -> None:
        untracked(self)
        self.ids = untracked(ids)
        self.values = untracked(values)
        self.owner = owner

    def owned_by(self, owner: object) -> Block[Held]:
        """Return a copy of the block that belongs to ``owner``."""
        block = Block(self.ids.copy(), self.values.copy(), owner)
        block.digest = self.digest
        return block

    def content_digest(self) -> int:
        """Return a checksum of the content."""
        return sum(map(pair_digest, self.ids, self.values))


class IdMap[Held](IdBlocks[Held]):
    """The ids of one stream, consumer group or consumer, each with a value."""

    __slots__ = ()

    def copy(self) -> Self:
        """Return a copy. Both sides give up ownership of the blocks that they now share."""
        new = untracked(type(self).__new__(type(self)))
        new._blocks, new._firsts, new.n = self._blocks.copy(), self._firsts.copy(), self.n
        self._owner, new._owner, new._hint = object(), object(), (0, 0)
        return new

    def _own(self, at: int) -> Block[Held]:
        """Return a block for changing it, without its digest."""
        if self._blocks[at].digest is not None:
            self._count_unsummed()
        block = self._own_with_digest(at)
        block.digest = None
        return block

    def _own_with_digest(self, at: int) -> Block[Held]:
        """Return a block for changing one id. The caller updates its digest, if it has one."""
        block = self._blocks[at]
        if block.owner is not self._owner:
            block = self._blocks[at] = block.owned_by(self._owner)
        return block

    def _count_unsummed(self) -> None:
        """Note that a block is about to be added or to lose its digest. No block may be half changed."""

    def _insert(self, at: int, block: Block[Held], first: int) -> None:
        self._count_unsummed()
        self._blocks.insert(at, block)
        self._firsts.insert(at, first)

    def _begin(self, at: int, numbers: list[int], value: Held) -> None:
        """Insert a block with some ids, all with the same value."""
        self._insert(at, Block(numbers, [value] * len(numbers), self._owner), numbers[0])
        self.n += len(numbers)
        self._hint = (0, 0)

    def _split(self, at: int) -> None:
        """Move the upper half of a full block, which this map owns, into a new one."""
        block, half = self._blocks[at], FULL // 2
        self._insert(at + 1, Block(block.ids[half:], block.values[half:], self._owner), block.ids[half])
        self._own(at)
        del block.ids[half:], block.values[half:]

    def between_reversed(self, last: int, first: int, count: int = ALL) -> list[tuple[int, Held]]:
        """Return up to ``count`` ids with their values, from ``last`` down to ``first`` inclusive."""
        found: list[tuple[int, Held]] = []
        at = bisect_right(self._firsts, last) - 1
        while len(found) < count and at >= 0 and self._blocks[at].ids[-1] >= first:
            block = self._blocks[at]
            end = bisect_right(block.ids, last)
            start = max(bisect_left(block.ids, first), end - count + len(found))
            found += zip(block.ids[start:end][::-1], block.values[start:end][::-1], strict=True)
            at -= 1
        return found

    def _runs(self, numbers: list[int]) -> Iterator[tuple[int, list[int]]]:
        """Group ascending ids by the only block that can hold them; yield (block index or -1, ids)."""
        start = 0
        while start < len(numbers):
            at = bisect_right(self._firsts, numbers[start]) - 1
            end = bisect_left(numbers, self._firsts[at + 1], start) if at + 1 < len(self._firsts) else len(numbers)
            yield at, numbers[start:end]
            start = end

    def values_of(self, numbers: list[int]) -> list[Held | None]:
        """Return the values of ascending ids; None for an absent id."""
        found: list[Held | None] = []
        for at, run in self._runs(numbers):
            if at >= 0 and run == self._blocks[at].ids:
                found += self._blocks[at].values
            else:
                found += map(self.get, run)
        return found

    def change_all(self, numbers: list[int], change: Callable[[Held], Held]) -> None:
        """Apply ``change`` to the values of ascending ids, which must all exist.

        Neighbours that share a value object also share the new one.
        """
        old = new = None
        for at, run in self._runs(numbers):
            block = self._own(at)
            ids, values = block.ids, block.values
            for place in range(len(ids)) if len(run) == len(ids) else [bisect_left(ids, number) for number in run]:
                if new is None or values[place] is not old:
                    old, new = values[place], change(values[place])
                values[place] = new

    def pop_all(self, numbers: list[int]) -> None:
        """Remove ascending ids, which must all exist."""
        for at, run in reversed([*self._runs(numbers)]):
            if len(run) == len(self._blocks[at].ids):
                del self._blocks[at], self._firsts[at]
                continue
            block, gone = self._own(at), set(run)
            stays = [number not in gone for number in block.ids]
            block.ids[:], block.values[:] = [*compress(block.ids, stays)], [*compress(block.values, stays)]
            self._firsts[at] = block.ids[0]
        self.n -= len(numbers)
        self._hint = (0, 0)

    def drop_first(self, count: int) -> None:
        """Remove the lowest ids."""
        left = count = min(count, self.n)
        while left and self._blocks[0].count <= left:
            left -= self._blocks[0].count
            del self._blocks[0], self._firsts[0]
        if left:
            block = self._own(0)
            del block.ids[:left], block.values[:left]
            self._firsts[0] = block.ids[0]
        self.n -= count
        self._hint = (0, 0)

    def below(self, number: int) -> int:
        """Return how many ids are below ``number``."""
        at = bisect_left(self._firsts, number) - 1
        if at < 0:
            return 0
        return sum([block.count for block in islice(self._blocks, at)]) + bisect_left(self._blocks[at].ids, number)

    def items(self, position: int, count: int) -> list[tuple[int, Held]]:
        """Return up to ``count`` ids with their values, starting at a position."""
        found: list[tuple[int, Held]] = []
        start, at = self._block_at(position)
        offset = position - start
        while len(found) < count and at < len(self._blocks):
            block = self._blocks[at]
            end = offset + count - len(found)
            found += zip(block.ids[offset:end], block.values[offset:end], strict=True)
            at, offset = at + 1, 0
        return found

    def _block_at(self, position: int) -> tuple[int, int]:
        """Return the start position and the index of the block that holds a position."""
        start, at = self._hint if position >= self._hint[0] else (0, 0)
        while at < len(self._blocks) and position >= start + self._blocks[at].count:
            start += self._blocks[at].count
            at += 1
        self._hint = (start, at)
        return self._hint

    def __iter__(self) -> Iterator[tuple[int, Held]]:
        for block in self._blocks:
            yield from zip(block.ids, block.values, strict=True)

    def free(self, blocks: int) -> bool:
        """Free a part of a dropped map; return whether more is left. What a copy shares does not count."""
        return self._blocks.free(blocks // FREED_COST + 1) or self._firsts.free(blocks)


class DigestedIdMap[Held](IdMap[Held]):
    """A map that enters the digest of the state."""

    __slots__ = ("__weakref__", "_unsummed")

    def __init__(self) -> None:
        super().__init__()
        self._unsummed = 0
        """At least the number of blocks without a digest."""

    def copy(self) -> Self:
        """Return a copy."""
        new = super().copy()
        new._unsummed = self._unsummed
        if len(self._blocks) > UNSUMMED_MAX:
            _large_maps.add(new)
        return new

    def _count_unsummed(self) -> None:
        # ``digest`` visits every block, so a longer map waits for more of them.
        count = len(self._blocks)
        if count > UNSUMMED_MAX:
            _large_maps.add(self)
            if self._unsummed >= UNSUMMED_MAX + count // 64:
                self.digest()
        self._unsummed += 1

    def digest(self) -> int:
        """Return a checksum of all blocks. Each block caches its own."""
        total = 0
        for block in self._blocks:
            if block.digest is None:
                block.digest = block.content_digest()
            total += block.digest
        self._unsummed = 0
        return total * FACTOR & ALL


_large_maps: Final[WeakSet[DigestedIdMap[Any]]] = WeakSet()


def blocks_without_digest() -> int:
    """Return at most how many blocks of the large maps in this process lack their digest."""
    return sum(each._unsummed for each in _large_maps)
