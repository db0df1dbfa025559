"""Measures and frees the reply of a long command with pauses. At once, a million stream entries take 0.1 s each time.

Leaves to the caller: using this only after ``Context.expect`` has found the command long, because it is slower.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final, NamedTuple

from kvservice.keyspace.pausing import PIECE, paced, pause
from kvservice.protocol.bulk_strings import measured
from kvservice.protocol.reply import Reply

MEASURED: Final = 4 * PIECE
"""Elements that are measured between two pauses. That is much faster than building them."""


class Measure(NamedTuple):
    """The estimated size of a reply."""

    size_bytes: int
    elements: int
    """An element of a long array counts as one, whatever it contains."""


def _arrays_in(reply: Reply) -> Iterator[list[Reply]]:
    """Yield the long arrays of a reply, and its other strings and numbers in short lists."""
    unvisited: list[list[Reply]] = [[reply]]
    while unvisited:
        array = unvisited.pop()
        if len(array) > PIECE:
            yield array
            continue
        unvisited += [each for each in array if isinstance(each, list)]
        unvisited += [[*each, *each.values()] for each in array if isinstance(each, dict)]
        yield [each for each in array if not isinstance(each, (list, dict))]


def measure(reply: Reply, seen: set[int] | None = None) -> Measure:
    """Measure a reply. With ``seen``, a long string that appears repeatedly is counted once."""
    size_bytes = elements = 0
    for array in paced(_arrays_in(reply)):
        elements += len(array)
        for first in paced(range(0, len(array), MEASURED)):
            size_bytes += measured(array[first : first + MEASURED], seen)
    return Measure(size_bytes, elements)


def discard(reply: Reply) -> None:
    """Free most of a reply that nobody will read."""
    for array in paced(_arrays_in(reply)):
        while len(array) > PIECE:
            del array[-PIECE:]
            pause()
