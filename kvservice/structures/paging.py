"""Reads all items of a collection page by page, for snapshots, slot moves, digests and DUMP.

A loop over ``items(first, count)`` takes quadratic time for a list, which has to search for each position.

Guarantees: the order is that of ``items``. All pages take linear time, apart from one sort of a stream's names.
Leaves to the caller: not changing the collection before the last page.
"""

from __future__ import annotations

from collections.abc import Iterator
from itertools import islice
from typing import Any, Final

from kvservice.structures import Collection, List, Stream

LIST_PAGES: Final = 16
"""How many pages of a list are read before they are dropped from its copy. Dropping a part of a block is slow."""


def pages_of(value: Collection, count: int) -> Iterator[list[Any]]:
    """Yield the items of a collection. Each page but the last has ``count``."""
    if isinstance(value, Stream):
        pieces = value.pieces()
        yield from iter(lambda: [*islice(pieces, count)], [])
        return
    if isinstance(value, List) and len(value) > (reach := count * LIST_PAGES):
        value = value.copy()
        while len(value) > reach:
            for first in range(0, reach, count):
                yield value.items(first, count)
            value.drop(reach, left=True)
    for first in range(0, len(value), count):
        yield value.items(first, count)
