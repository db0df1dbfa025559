"""Copy-on-write chunked lists, from which the Python fallbacks of the collections are built.

A run is a Python list of at most ``FULL`` items. Copies share a run until one of them changes it; only the run's owner
may change it in place. Copying a million members therefore copies two thousand references.
"""

from __future__ import annotations

from collections.abc import Sized
from typing import Final, Generic, TypeVar

import google_crc32c

from kvservice.structures.sharing import is_last_shared

ROWS: Final = 16
"""Members per block in the compiled classes. ``free`` counts in such blocks."""
FULL: Final = 512
BASE: Final = 0x9E3779B1
ALL: Final = 0xFFFFFFFF

EMPTY_BYTES: Final = 600
"""What an empty collection costs."""

Item = TypeVar("Item")
Part = TypeVar("Part", bound=Sized)


def crc(text: bytes) -> int:
    """Return the CRC-32C of a text."""
    return int(google_crc32c.value(text))


def free_parts(parts: list[Part], blocks: int) -> bool:
    """Free the equivalent of ``blocks`` compiled blocks from the end of a list of parts; return whether more is left.

    A part that a copy shares does not count, because dropping it frees nothing.
    """
    items = max(1, blocks * ROWS)
    while parts and items > 0:
        if not is_last_shared(parts):
            items -= len(parts[-1])
        parts.pop()
    return bool(parts)


class Run(list[Item]):
    """A chunk of items, and the owner that may change it in place."""

    __slots__ = ("digest", "owner")

    def __init__(self, items: list[Item], owner: object) -> None:
        super().__init__(items)
        self.owner = owner
        self.digest: int | None = None


class Runs(Generic[Item]):
    """A sequence of items, stored in runs."""

    __slots__ = ("_hint", "owner", "runs")

    def __init__(self) -> None:
        self.runs: list[Run[Item]] = []
        self._hint = (0, 0)
        """The index and the first position of the last run found, because pages are read in sequence."""
        self.owner = object()

    def copy(self) -> Runs[Item]:
        """Return a copy. Both sides give up ownership of the runs that they now share."""
        new: Runs[Item] = Runs()
        new.runs = self.runs.copy()
        self.owner = object()
        return new

    def own(self, i: int) -> Run[Item]:
        """Return a run for writing, after copying it if it is shared."""
        self._hint = (0, 0)
        run = self.runs[i]
        if run.owner is not self.owner:
            run = self.runs[i] = Run(run, self.owner)
        run.digest = None
        return run

    def locate(self, position: int) -> tuple[int, int]:
        """Return the index of the run that holds a position, and the offset in that run."""
        runs = self.runs
        i, first = self._hint if 2 * position >= self._hint[1] else (0, 0)
        while position < first:
            i -= 1
            first -= len(runs[i])
        while i < len(runs) - 1 and position >= first + len(runs[i]):
            first += len(runs[i])
            i += 1
        self._hint = (i, first)
        return i, position - first

    def drop_run(self, i: int) -> None:
        """Remove a whole run."""
        self._hint = (0, 0)
        del self.runs[i]

    def insert(self, i: int, offset: int, item: Item) -> None:
        """Put an item into a run."""
        if not self.runs:
            self.runs.append(Run([], self.owner))
            i = 0
        elif len(self.runs[i]) == FULL:
            run = self.own(i)
            keep = {0: 0, FULL: FULL}.get(offset, FULL // 2)  # At either end, start a new run.
            self.runs.insert(i + 1, Run(run[keep:], self.owner))
            del run[keep:]
            if offset > keep or keep == FULL:
                i, offset = i + 1, offset - keep
        self.own(i).insert(offset, item)

    def delete(self, i: int, offset: int) -> Item:
        """Take an item out of a run."""
        run = self.own(i)
        item = run.pop(offset)
        if not run:
            del self.runs[i]
        return item

    def items(self, first: int, count: int) -> list[Item]:
        """Return some items from a position on."""
        found: list[Item] = []
        i, offset = self.locate(first)
        while len(found) < count and i < len(self.runs):
            found += self.runs[i][offset : offset + count - len(found)]
            i, offset = i + 1, 0
        return found

    def free(self, count: int) -> bool:
        """Free the equivalent of ``count`` compiled blocks; return whether more is left."""
        self._hint = (0, 0)
        return free_parts(self.runs, count)


class Packed:
    """The fields that all collections have."""

    __slots__ = ("encoding", "heap")

    def __init__(self) -> None:
        self.heap = EMPTY_BYTES
        self.encoding = 0
        """The encoding that Redis would use; 0 is the most compact one. The commands maintain it."""

    @property
    def cost(self) -> int:
        """Estimated memory in bytes, updated on every change."""
        return self.heap

    def __sizeof__(self) -> int:
        return self.heap
