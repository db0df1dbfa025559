"""Intersections, unions and differences of large sets, computed in slices while the reply is sent.

Each function returns None if the sets are small enough for the module ``combined`` to answer at once.

Guarantees: the same members as ``combined`` returns. Members that must be remembered are kept in a packed set, because
a Python set blocks the event loop each time it is resized.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from itertools import filterfalse

from kvservice.commands.base.sliced_reads import is_long_part, items_of, later_of_all
from kvservice.commands.sets.encodings import arranged, shown_in_pieces
from kvservice.keyspace.encoding_limits import EncodingLimits
from kvservice.protocol.long_reply import LongReply
from kvservice.protocol.reply import SetReply
from kvservice.structures import Set

Names = Iterator[list[bytes]]


def intersection(_limits: EncodingLimits, sets: Sequence[Set | None]) -> LongReply | None:
    """Return the members that all sets have."""
    sizes = [0 if members is None else len(members) for members in sets]
    if not is_long_part(min(sizes), sum(sizes)):
        return None
    return later_of_all(SetReply, sorted(filter(None, sets), key=len), _shared)


def _shared(sets: list[Set]) -> Names:
    smallest, *others = sets
    for piece in shown_in_pieces(smallest):
        names = piece
        for other in others:
            names = list(filter(other.get, names))
            yield []
        yield names


def union(limits: EncodingLimits, sets: Sequence[Set | None]) -> LongReply | None:
    """Return the members that any set has."""
    there = list(filter(None, sets))
    size = sum(map(len, there))
    if not is_long_part(size, size):
        return None
    seen = Set()
    reply = later_of_all(SetReply, there, lambda copies: _arranged(limits, _new_to(seen, copies)))
    reply.copies.append(seen)
    return reply


def _new_to(seen: Set, sets: list[Set]) -> Names:
    for members in sets:
        for names in shown_in_pieces(members):
            yield list(filter(seen.put, names))


def difference(limits: EncodingLimits, sets: Sequence[Set | None]) -> LongReply | None:
    """Return the members of the first set that no other one has."""
    there = list(filter(None, sets))
    if sets[0] is None or not is_long_part(len(sets[0]), sum(map(len, there))):
        return None
    gone = Set()
    reply = later_of_all(SetReply, there, lambda copies: _arranged(limits, _left(copies[0], copies[1:], gone)))
    reply.copies.append(gone)
    return reply


def _left(first: Set, others: list[Set], gone: Set) -> Names:
    # The smaller sets are merged, so that together they cost one lookup for each member of the first.
    for other in others:
        if len(other) < len(first):
            for names in items_of(other):
                gone.extend(names)
                yield []
    asked = [other for other in others if len(other) >= len(first)] + [gone]
    for piece in shown_in_pieces(first):
        names = piece
        for other in asked:
            names = list(filterfalse(other.get, names))
            yield []
        yield names


def _arranged(limits: EncodingLimits, pieces: Iterable[list[bytes]]) -> Names:
    """Yield the members; if the result is small, in the order in which Redis returns it."""
    small = max(limits.set_max_intset_entries, limits.set_max_listpack_entries)
    kept: list[bytes] | None = []
    for names in pieces:
        if kept is None:
            yield names
        elif len(kept) + len(names) > small:
            yield kept + names
            kept = None
        else:
            kept += names
            yield []
    if kept:
        yield arranged(limits, kept)[1]
