"""The picks of HRANDFIELD.

A hash may still store expired fields. A few picks are then drawn among the stored fields, and drawn again if they have
expired. If that would take long, the live fields are first gathered in a hash of their own, in slices.

Guarantees: all live fields are equally likely.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from itertools import chain
from math import inf
from typing import Final, cast

from kvservice.commands.base.random_members import picked
from kvservice.commands.base.random_members_sliced import are_many, picked_in_pieces, picked_later
from kvservice.commands.base.sliced_reads import FREED_BLOCKS, LONG_FROM, later, spans
from kvservice.keyspace.live_fields import LiveFields, count_live
from kvservice.protocol.reply import PairsReply, Reply
from kvservice.state_machine.context import RandomSource
from kvservice.structures import Hash

DRAWS_MAX: Final = 500
"""The most draws that picking may be expected to take: 1 ms."""

Pairs = list[tuple[bytes, bytes]]


def flat(pairs: Sequence[tuple[bytes, bytes]]) -> list[Reply]:
    """Return fields and values in turn."""
    return list(chain.from_iterable(pairs))


def _names(pairs: Sequence[tuple[bytes, bytes]]) -> list[Reply]:
    return [field for field, _value in pairs]


def one_field(random_source: RandomSource, fields: Hash | LiveFields) -> Reply:
    """Return the name of a live field, or None."""
    if not isinstance(fields, LiveFields):
        return fields.at(random_source.randrange(0, len(fields)))[0]
    if takes_long(fields, 1):
        return later(bytes, fields, lambda copy: map(_names, picked_live(random_source, copy, 1)))  # type: ignore[type-var]
    picks = [field for pairs in picked_live(random_source, fields, 1) for field, _value in pairs]
    return picks[0] if picks else None


def some_fields(random_source: RandomSource, fields: Hash | LiveFields, count: int, with_values: bool) -> Reply:
    """Return ``count`` distinct live fields. A negative count allows repeats."""
    kind, shown = (PairsReply, flat) if with_values else (list, _names)
    if not isinstance(fields, LiveFields):
        if are_many(fields, count):
            return picked_later(kind, random_source, fields, count, shown)
        return cast("Reply", kind(shown(picked(random_source, fields, count))))
    if takes_long(fields, count):
        return later(kind, fields, lambda copy: map(shown, picked_live(random_source, copy, count)))  # type: ignore[type-var]
    return cast("Reply", kind(chain.from_iterable(map(shown, picked_live(random_source, fields, count)))))


def _candidates(view: LiveFields) -> tuple[int, bool]:
    """Return how many fields to draw from, and whether they are the last by deadline, among which none has expired."""
    if view.stored.count_due(inf) == len(view):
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
    deadlines = view.stored.deadlines if is_by_deadline else None
    picks: Pairs = []
    seen: set[bytes] = set()
    while len(picks) < abs(count):
        position = random_source.randrange(len(view) - size, len(view))
        field = view.stored.fields.at(position)[0] if deadlines is None else deadlines.names(position, 1)[0]
        if (count < 0 or field not in seen) and (value := view.get(field)) is not None:
            seen.add(field)
            picks.append((field, value))
    return picks
