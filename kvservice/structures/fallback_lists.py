"""The Python fallback of packed.pyx for lists: same results, order and digests, more memory."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final, TypeVar

from kvservice.structures.runs import ALL, BASE, Packed, Runs, crc

TEXT_BYTES: Final = 48
"""The overhead of an element."""
EMPTY_LIST_BYTES: Final = 360
LISTPACK_EMPTY: Final = 7
"""The size of an empty listpack."""


def listpack_width(text: bytes) -> int:
    """Return the size of an element in a listpack, including its header and backlen."""
    digits = text.removeprefix(b"-")
    if len(text) <= 20 and digits.isdigit() and (digits[0] != 48 or text == b"0"):
        number = int(text)
        if 0 <= number < 1 << 7:
            return 2
        for bits, size in ((12, 3), (15, 4), (23, 5), (31, 6), (63, 10)):
            if -1 << bits <= number < 1 << bits:
                return size
    size = len(text) + (1 if len(text) < 1 << 6 else 2 if len(text) < 1 << 12 else 5)
    return size + 1 + sum(size >= end for end in (1 << 7, (1 << 14) - 1, (1 << 21) - 1, (1 << 28) - 1))


Item = TypeVar("Item")


class SharedList(list[Item]):
    """The fallback of the list whose copies share their pages. Its copies share nothing but the items."""

    __slots__ = ()

    def copy(self) -> SharedList[Item]:
        """Return an independent list of the same items."""
        return SharedList(self)

    def free(self, items: int) -> bool:
        """Remove some items from the end; return whether more are left."""
        del self[max(0, len(self) - items) :]
        return bool(self)


class List(Packed):
    """A list of strings."""

    __slots__ = ("listpack", "n", "texts")

    def __init__(self) -> None:
        super().__init__()
        self.heap = EMPTY_LIST_BYTES
        self.texts: Runs[bytes] = Runs()
        self.n = 0
        self.listpack = LISTPACK_EMPTY
        """Caches ``listpack_bytes``; 0 if unknown."""

    def __len__(self) -> int:
        return self.n

    def _locate(self, position: int) -> tuple[int, int]:
        runs = self.texts.runs
        if runs and position >= self.n - len(runs[-1]):
            return len(runs) - 1, position - self.n + len(runs[-1])
        return self.texts.locate(position)

    def at(self, position: int) -> bytes:
        """Return the element at a position."""
        if not 0 <= position < self.n:
            raise IndexError(position)
        i, offset = self._locate(position)
        return self.texts.runs[i][offset]

    def insert(self, position: int, text: bytes) -> None:
        """Insert an element before a position; the position ``len`` appends."""
        self.texts.insert(*self._locate(position), text)
        self.heap += TEXT_BYTES + len(text)
        self.n += 1
        self.listpack += self.listpack and listpack_width(text)

    def push(self, args: Sequence[bytes], first: int, left: bool) -> None:
        """Push the elements in ``args[first:]`` one by one onto the head or the tail."""
        for text in args[first:]:
            self.insert(0 if left else self.n, text)

    def remove(self, position: int) -> bytes:
        """Remove and return the element at a position."""
        if not 0 <= position < self.n:
            raise IndexError(position)
        text = self.texts.delete(*self._locate(position))
        self.heap -= TEXT_BYTES + len(text)
        self.n -= 1
        self.listpack -= self.listpack and listpack_width(text)
        return text

    def pop(self, count: int, left: bool) -> list[bytes]:
        """Remove and return up to ``count`` elements from the head or the tail, outermost first."""
        return [self.remove(0 if left else self.n - 1) for _ in range(min(count, self.n))]

    def drop(self, count: int, left: bool) -> None:
        """Discard up to ``count`` elements from the head or the tail, in whole blocks where possible."""
        runs = self.texts.runs
        while count > 0 and runs:
            run = runs[0 if left else -1]
            if len(run) > count:
                self.pop(count, left)
                return
            self.texts.drop_run(0 if left else -1)
            self._lost(run)
            count -= len(run)

    def _lost(self, texts: list[bytes]) -> None:
        self.heap -= TEXT_BYTES * len(texts) + sum(map(len, texts))
        self.n -= len(texts)
        self.listpack = 0

    def find(self, text: bytes, count: int, reach: int, left: bool) -> list[int]:
        """Return up to ``count`` positions of a value within ``reach`` of the head or the tail, nearest first."""
        first = 0 if left else max(0, self.n - reach)
        positions = [first + at for at, other in enumerate(self.items(first, reach)) if other == text]
        return (positions if left else positions[::-1])[:count]

    def remove_at(self, positions: list[int]) -> None:
        """Remove the elements at ascending positions, visiting each block once."""
        left = positions.copy()
        first = self.n
        for i in reversed(range(len(self.texts.runs))):
            first -= len(self.texts.runs[i])
            gone = []
            while left and left[-1] >= first:
                gone.append(left.pop() - first)
            if gone:
                run = self.texts.own(i)
                self._lost([run.pop(at) for at in gone])
                if not run:
                    self.texts.drop_run(i)

    def listpack_bytes(self) -> int:
        """Return the list's size as a listpack, which decides its encoding. Only bulk removals force a recount."""
        self.listpack = self.listpack or LISTPACK_EMPTY + sum(map(listpack_width, self.items()))
        return self.listpack

    def items(self, first: int = 0, count: int = ALL) -> list[bytes]:
        """Return up to ``count`` elements, starting at a position."""
        return self.texts.items(first, count)

    def extend(self, items: list[bytes]) -> None:
        """Append elements."""
        self.push(items, 0, left=False)

    def copy(self) -> List:
        """Return an independent copy."""
        new = List()
        new.texts, new.n, new.heap, new.encoding = self.texts.copy(), self.n, self.heap, self.encoding
        new.listpack = self.listpack
        return new

    def digest(self) -> int:
        """Return a checksum of elements and positions. Each run caches its own until it changes."""
        total, x = 0, 1
        for run in self.texts.runs:
            if run.digest is None:
                run.digest = 0
                for text in reversed(run):
                    run.digest = (run.digest * BASE + crc(text)) & ALL
            total += run.digest * x
            x = x * pow(BASE, len(run), 1 << 32) & ALL
        return total & ALL

    def free(self, blocks: int) -> bool:
        """Free a part of a dropped list; return whether more is left."""
        return self.texts.free(blocks)
