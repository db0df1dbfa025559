"""HRANDFIELD on a hash that still stores expired fields.

A few picks are drawn among the stored fields, and drawn again if they have expired. If that would take long, the live
fields are first gathered in a hash of their own, in slices.

Guarantees: all live fields are equally likely.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from kvservice.commands.base.random_members_sliced import picked_in_pieces
from kvservice.commands.base.sliced_reads import FREED_BLOCKS, LONG_FROM, spans
from kvservice.keyspace.live_fields import LiveFields, count_live
from kvservice.state_machine.context import RandomSource
from kvservice.structures import Hash

DRAWS_MAX: Final = 500
"""The most draws that picking may be expected to take: 1 ms."""

Pairs = list[tuple[bytes, bytes]]


def _candidates(view: LiveFields) -> tuple[int, bool]:
    """Return how many fields to draw from, and whether they are the last by deadline, among which none has expired."""
    if len(view.stored.deadlines) == len(view):
        return count_live(view), True
    return len(view), False


def _may_draw(view: LiveFields, count: int) -> bool:
    # For distinct picks the last one is the hardest to find.
    acceptable = count_live(view) - max(count - 1, 0)
    return acceptable > 0 and abs(count) * _candidates(view)[0] <= DRAWS_MAX * acceptable


def takes_long(view: LiveFields, count: int) -> bool:
    """Return whether ``picked_live`` must run in slices. Raise TimestampNeeded."""
    return count_live(view) > 0 and not _may_draw(view, count) and max(len(view), -count) >= LONG_FROM


def picked_live(random_source: RandomSource, view: LiveFields, count: int) -> Iterator[Pairs]:
    """Yield ``count`` distinct live fields with their values, in pieces. A negative count allows repeats."""
    if _may_draw(view, count):
        yield _drawn(random_source, view, count)
    elif count_live(view):
        gathered = Hash()
        for span in spans(0, len(view)):
            gathered.extend(view.items(*span))
            yield []
        yield from picked_in_pieces(random_source, gathered, count)
        while gathered.free(FREED_BLOCKS):
            yield []


def _drawn(random_source: RandomSource, view: LiveFields, count: int) -> Pairs:
    size, is_by_deadline = _candidates(view)
    stored = view.stored
    picks: Pairs = []
    seen: set[bytes] = set()
    while len(picks) < abs(count):
        position = random_source.randrange(len(view) - size, len(view))
        field = stored.deadlines.names(position, 1)[0] if is_by_deadline else stored.fields.at(position)[0]
        if (count < 0 or field not in seen) and (value := view.get(field)) is not None:
            seen.add(field)
            picks.append((field, value))
    return picks
