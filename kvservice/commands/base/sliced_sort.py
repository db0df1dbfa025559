"""Sorting very many items in slices: short runs are sorted first, and then merged.

Guarantees: the order is that of ``sorted``, also among equal items.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from heapq import merge
from itertools import chain, islice
from typing import Any, Final

from kvservice.commands.base.sliced_reads import PIECE
from kvservice.keyspace import pausing

RUN: Final = 1000
"""Items in one run: sorting them takes half a millisecond."""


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
        while piece := list(islice(merged, PIECE)):
            yield piece

    def free(self, blocks: int) -> bool:
        """Free about ``blocks`` items, and return whether any are left."""
        del self._runs[-(blocks // RUN + 1) :]
        return bool(self._runs)


def sorted_with_pauses(items: list[Any]) -> Iterator[Any]:
    """Yield items in order, and pause in between (keyspace/pausing)."""
    return chain.from_iterable(pausing.paced(Merger().in_order(map(list, pausing.pieces(items)), None, False)))
