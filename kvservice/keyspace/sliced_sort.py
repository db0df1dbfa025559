"""Sorting very many items in slices: short runs are sorted first, and then merged.

Guarantees: the order is that of ``sorted``, also among equal items.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from heapq import merge
from itertools import islice
from typing import Any, Final

from kvservice.keyspace.pausing import paced, pause

RUN: Final = 1000
"""Items in one run: sorting them takes half a millisecond."""
MERGED: Final = 250
"""Items that are merged in one piece."""


class Merger:
    """One sort. It keeps the items until ``free`` is called, because a million take 50 ms to free."""

    def __init__(self) -> None:
        # The garbage collector stops tracking a tuple of strings and numbers, but never a list.
        self._runs: list[tuple[Any, ...]] = []

    def in_order(
        self, pieces: Iterable[list[Any]], key: Callable[[Any], Any] | None, reverse: bool
    ) -> Iterator[list[Any]]:
        """Yield an empty list for each piece of input, and then the sorted items in pieces."""
        run: list[Any] = []
        for piece in pieces:
            run += piece
            if len(run) >= RUN:
                self._runs.append(tuple(sorted(run, key=key, reverse=reverse)))
                run = []
            yield []
        merged = merge(*self._runs, sorted(run, key=key, reverse=reverse), key=key, reverse=reverse)
        while piece := list(islice(merged, MERGED)):
            yield piece

    def free(self, blocks: int) -> bool:
        """Free about ``blocks`` items, and return whether any are left."""
        del self._runs[-(blocks // RUN + 1) :]
        return bool(self._runs)


def sorted_with_pauses(pieces: Iterable[list[Any]]) -> Iterator[Any]:
    """Yield the items of all pieces in order, and pause meanwhile. All pieces are read before the first item comes.

    Commands sort the keys that they change, because the order of a table differs between nodes.
    """
    merger = Merger()
    for piece in paced(merger.in_order(pieces, None, False)):
        yield from piece
    while merger.free(RUN):
        pause()
