"""The Python fallback of packed.pyx for hashes, sets and sorted sets: same results, order and digests, more memory.

Items are stored in runs (runs.py). The dict that finds a member's position is split into ``PARTS``, so that copies can
share the parts, and because resizing one dict of a million keys would stall the event loop.

Guarantees, and what is left to the caller: see the package.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Sequence
from struct import Struct
from typing import Any, Final, Self

from kvservice.structures.fallback_lists import List, SharedList
from kvservice.structures.runs import ALL, FULL, ROWS, Packed, Runs, crc, free_parts

__all__ = ["Hash", "List", "Set", "SharedList", "SortedSet"]

SPLIT: Final = 4096
PARTS: Final = 256
KEY: Final = 0x85EBCA6B

ITEM_BYTES: Final = 175
"""The overhead of an item: a tuple, and its entries in a run and in a dict."""
SCORED_BYTES: Final = 340
"""The same for a sorted set, which stores each score twice and each member in score order too."""

score_bytes: Final = Struct("<d").pack
score_of: Final = Struct("<d").unpack


class Table(Packed):
    """Members in the order of their positions."""

    __slots__ = ("n", "places", "rows", "shared", "total")

    pairs = True
    item_bytes = ITEM_BYTES

    def __init__(self) -> None:
        super().__init__()
        self.rows: Runs[tuple[bytes, bytes]] = Runs()
        self.places: list[dict[bytes, int]] = [{}]
        self.shared: set[int] = set()
        """The parts of ``places`` that are shared with a copy."""
        self.n = self.total = 0

    def __len__(self) -> int:
        return self.n

    def _weight(self, at: int) -> int:
        key, value = self.rows.runs[at // FULL][at % FULL]
        return (crc(key) * KEY + (crc(value) if self.pairs else 0)) * (2 * at + 1)

    def _part(self, key: bytes) -> dict[bytes, int]:
        return self.places[hash(key) % len(self.places)]

    def _own_part(self, key: bytes) -> dict[bytes, int]:
        i = hash(key) % len(self.places)
        if i in self.shared:
            self.shared.remove(i)
            self.places[i] = self.places[i].copy()
        return self.places[i]

    def _place(self, key: bytes) -> int | None:
        return self._part(key).get(key)

    def _write(self, key: bytes, value: bytes) -> bool:
        at = self._part(key).get(key)
        if at is not None:
            if self.pairs:
                old = self.rows.runs[at // FULL][at % FULL][1]
                self.heap += len(value) - len(old)
                self.total -= self._weight(at)
                self.rows.own(at // FULL)[at % FULL] = (key, value)
                self.total += self._weight(at)
            return False
        self.rows.insert(len(self.rows.runs) - 1, self.n - (len(self.rows.runs) - 1) * FULL, (key, value))
        self._own_part(key)[key] = self.n
        self.total += self._weight(self.n)
        self.heap += self.item_bytes + len(key) + len(value)
        self.n += 1
        if self.n == SPLIT and len(self.places) == 1:
            places, self.places, self.shared = self.places[0], [{} for _ in range(PARTS)], set()
            for name, place in places.items():
                self._part(name)[name] = place
        return True

    def remove(self, key: bytes) -> bool:
        """Remove a member; return whether it existed."""
        if key not in self._part(key):
            return False
        at = self._own_part(key).pop(key)
        value = self.rows.runs[at // FULL][at % FULL][1]
        self.heap -= self.item_bytes + len(key) + len(value)
        last = self.n - 1
        if self.n <= ROWS:
            self.rows.delete(0, at)
            self.n = last
            for i, (name, _) in enumerate(self.rows.runs[0][at:] if last else ()):
                self._own_part(name)[name] = at + i
            self.total = sum(map(self._weight, range(last)))
        else:
            self.total -= self._weight(at) + (self._weight(last) if at != last else 0)
            moved = self.rows.delete(last // FULL, last % FULL)
            if at != last:
                self.rows.own(at // FULL)[at % FULL] = moved
                self._own_part(moved[0])[moved[0]] = at
                self.total += self._weight(at)
            self.n = last
        return True

    def copy(self) -> Self:
        """Return an independent copy."""
        new = type(self)()
        new.rows, new.places, new.n, new.total = self.rows.copy(), self.places.copy(), self.n, self.total
        new.heap, new.encoding = self.heap, self.encoding
        self.shared, new.shared = set(range(len(self.places))), set(range(len(self.places)))
        return new

    def remove_all(self, args: Sequence[bytes], first: int) -> int:
        """Remove the members in ``args[first:]``; return how many existed."""
        return sum(map(self.remove, args[first:]))

    def digest(self) -> int:
        """Return a checksum of members, values and positions."""
        return self.total & ALL

    def free(self, blocks: int) -> bool:
        """Free a part of a dropped collection; return whether more is left."""
        return free_parts(self.places, blocks) or self.rows.free(blocks)


class Hash(Table):
    """Fields with a value."""

    __slots__ = ()

    def get(self, key: bytes) -> bytes | None:
        """Return a field's value, or None."""
        at = self._part(key).get(key)
        return None if at is None else self.rows.runs[at // FULL][at % FULL][1]

    def put(self, key: bytes, value: bytes) -> bool:
        """Set a field's value; return whether the field is new."""
        return self._write(key, value)

    def get_all(self, args: Sequence[bytes], first: int) -> list[bytes | None]:
        """Return the values of the fields in ``args[first:]``."""
        return list(map(self.get, args[first:]))

    def put_all(self, args: Sequence[bytes], first: int) -> int:
        """Set the alternating fields and values in ``args[first:]``; return how many fields are new."""
        return sum(map(self._write, args[first::2], args[first + 1 :: 2]))

    def at(self, position: int) -> tuple[bytes, bytes]:
        """Return field and value at a position."""
        if not 0 <= position < self.n:
            raise IndexError(position)
        return self.rows.runs[position // FULL][position % FULL]

    def items(self, first: int = 0, count: int = ALL) -> list[tuple[bytes, bytes]]:
        """Return fields and values from a position on."""
        return self.rows.items(first, count)

    def extend(self, items: list[tuple[bytes, bytes]]) -> None:
        """Append items as ``items`` returns them."""
        for key, value in items:
            self._write(key, value)


class Set(Table):
    """A set of strings."""

    __slots__ = ()

    pairs = False

    def get(self, key: bytes) -> bool:
        """Return whether a member is there."""
        return key in self._part(key)

    def put(self, key: bytes) -> bool:
        """Add a member; return whether it is new."""
        return self._write(key, b"")

    def get_all(self, args: Sequence[bytes], first: int) -> list[bool]:
        """Return for each member in ``args[first:]`` whether it exists."""
        return list(map(self.get, args[first:]))

    def put_all(self, args: Sequence[bytes], first: int) -> int:
        """Add the members in ``args[first:]``; return how many are new."""
        return sum(map(self.put, args[first:]))

    def at(self, position: int) -> bytes:
        """Return the member at a position."""
        if not 0 <= position < self.n:
            raise IndexError(position)
        return self.rows.runs[position // FULL][position % FULL][0]

    def items(self, first: int = 0, count: int = ALL) -> list[bytes]:
        """Return members from a position on."""
        return [key for key, _ in self.rows.items(first, count)]

    def extend(self, items: list[bytes]) -> None:
        """Append items as ``items`` returns them."""
        for key in items:
            self._write(key, b"")


class SortedSet(Table):
    """Members with a score: a table of packed scores, and runs of (score, member) in order."""

    __slots__ = ("order",)

    item_bytes = SCORED_BYTES

    def __init__(self) -> None:
        super().__init__()
        self.order: Runs[tuple[float, bytes]] = Runs()

    def get(self, key: bytes) -> float | None:
        """Return a member's score, or None."""
        at = self._part(key).get(key)
        return None if at is None else float(score_of(self.rows.runs[at // FULL][at % FULL][1])[0])

    def _find(self, item: tuple[float, bytes], find: Any = bisect_left) -> tuple[int, int]:
        i = max(0, find(self.order.runs, item, key=lambda run: run[0]) - 1)
        if find is bisect_left and i + 1 < len(self.order.runs) and self.order.runs[i + 1][0] == item:
            i += 1
        return i, find(self.order.runs[i], item) if self.order.runs else 0

    def put(self, key: bytes, score: float) -> bool:
        """Set a member's score; return whether the member is new."""
        old = self.get(key)
        if old == score:
            return False
        if old is not None:
            self.order.delete(*self._find((old, key)))
        self.order.insert(*self._find((score, key)), (score, key))
        return self._write(key, score_bytes(score))

    def get_all(self, args: Sequence[bytes], first: int) -> list[float | None]:
        """Return the scores of the members in ``args[first:]``."""
        return list(map(self.get, args[first:]))

    def put_all(self, args: Sequence[bytes], first: int, scores: list[float]) -> tuple[int, int]:
        """Set the scores of the members in ``args[first::2]``.

        Return how many members are new, and how many are new or changed.
        """
        new = changed = 0
        for key, score in zip(args[first::2], scores, strict=True):
            changed += self.get(key) != score
            new += self.put(key, score)
        return new, changed

    def remove(self, key: bytes) -> bool:
        """Remove a member; return whether it existed."""
        score = self.get(key)
        if score is not None:
            self.order.delete(*self._find((score, key)))
        return super().remove(key)

    def take(self, first: int, count: int) -> list[tuple[bytes, float]]:
        """Remove ``count`` members starting at a rank; return them with their scores, lowest first."""
        taken = self.range(first, count)
        for key, _score in taken:
            self.remove(key)
        return taken

    def at(self, position: int) -> tuple[bytes, float]:
        """Return member and score at a position, which is not its rank."""
        if not 0 <= position < self.n:
            raise IndexError(position)
        key, value = self.rows.runs[position // FULL][position % FULL]
        return key, score_of(value)[0]

    def items(self, first: int = 0, count: int = ALL) -> list[tuple[bytes, float]]:
        """Return members and scores from a position on, not in score order."""
        return [(key, score_of(value)[0]) for key, value in self.rows.items(first, count)]

    def extend(self, items: list[tuple[bytes, float]]) -> None:
        """Append items as ``items`` returns them."""
        for key, score in items:
            self.put(key, score)

    def below(self, score: float, key: bytes = b"", equal: bool = False) -> int:
        """Return how many members sort before (score, key); ``equal`` includes an equal member.

        Without a key, count the lower scores; ``equal`` then includes all members with this score. A member's rank
        is ``below(get(member), member)``; ranges by score or name are ranges between two such ranks.
        """
        if not key and equal:  # Count all members with this score too.
            i = max(0, bisect_right(self.order.runs, score, key=lambda run: run[0][0]) - 1)
            offset = bisect_right(self.order.runs[i], score, key=lambda item: item[0]) if self.order.runs else 0
        else:
            i, offset = self._find((score, key), bisect_right if equal else bisect_left)
        return sum(map(len, self.order.runs[:i])) + offset

    @property
    def lowest(self) -> float | None:
        """The lowest score; None if there is no member."""
        return self.order.runs[0][0][0] if self.order.runs else None

    def range(self, first: int, count: int) -> list[tuple[bytes, float]]:
        """Return members and scores from a rank on, lowest first."""
        return [(key, score) for score, key in self.order.items(first, count)]

    def names(self, first: int, count: int) -> list[bytes]:
        """Return members from a rank on, lowest first, without their scores."""
        return [key for _score, key in self.order.items(first, count)]

    def copy(self) -> Self:
        """Return an independent copy."""
        new = super().copy()
        new.order = self.order.copy()
        return new

    def free(self, blocks: int) -> bool:
        """Free a part of a dropped collection; return whether more is left."""
        return self.order.free(blocks) or super().free(blocks)
