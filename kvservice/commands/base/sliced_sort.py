"""Sorting very many items some at a time: short runs are sorted, and then merged.

Guarantees: the order is that of ``sorted``, also of items that are equal.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from heapq import merge
from itertools import islice
from typing import Any, Final

from kvservice.commands.base.sliced_reads import PIECE

RUN: Final = 1000
"""So many items are sorted at once: half a millisecond."""


class Merger:
    """Sorts once. It keeps the items until they are freed, because a million take 50 ms to free."""

    def __init__(self) -> None:
        # The garbage collector stops looking at a tuple of texts and numbers, but never at a list.
        self._runs: list[tuple[Any, ...]] = []

    def in_order(
        self, pieces: Iterable[list[Any]], key: Callable[[Any], Any] | None, reverse: bool
    ) -> Iterator[list[Any]]:
        """Yield an empty list for each piece that is taken in, and then the items in order, some at a time."""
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
        """Free about so many items; tell whether there are more."""
        del self._runs[-(blocks // RUN + 1) :]
        return bool(self._runs)
