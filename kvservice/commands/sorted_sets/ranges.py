"""Parses ranges of a sorted set: by rank, by score or lexicographic.

Each is reduced to a range of ranks, which takes O(log n) to find: see ``Span``.

Guarantees: errors are raised before anything has changed, in the same order as in Redis.
Leaves to the caller: as in Redis, a lexicographic range is meaningful only if the members are in lexicographic order,
as they are when all have the same score.
Reference: the Redis command pages of ZRANGE and its older forms.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Callable
from typing import Final, NamedTuple

from kvservice.commands.base.arguments import SYNTAX_ERROR, integer
from kvservice.commands.sorted_sets.scores import bound_of
from kvservice.errors import RequestError
from kvservice.protocol.table import Args
from kvservice.structures import SortedSet

Span = Callable[[SortedSet], tuple[int, int]]
"""Returns the first rank of a range and its exclusive end. For an empty range the end may be the lower one."""
SpanOf = Callable[[bytes, bytes], Span]
"""Parses the two ends of a range, the lower one first. Raises RequestError."""
NOT_A_TEXT_BOUND: Final = "min or max not valid string range item"
NO_LIMIT: Final = -1


def by_rank(first: bytes, last: bytes) -> Span:
    """Return a range by ranks; negative ones count from the end."""
    start, stop = integer(first), integer(last)
    return lambda members: ranks_between(len(members), start, stop)


def ranks_between(size: int, start: int, stop: int) -> tuple[int, int]:
    """Return the first rank and the exclusive end of a range by ranks, in a sorted set of this size. Hot path."""
    begin = max(start + size, 0) if start < 0 else start
    return begin, min(stop + size if stop < 0 else stop, size - 1) + 1


def by_score(lowest: bytes, highest: bytes) -> Span:
    """Return a range by scores."""
    low, is_above = bound_of(lowest)
    high, is_below = bound_of(highest)
    return lambda members: (members.below(low, equal=is_above), members.below(high, equal=not is_below))


def by_text(lowest: bytes, highest: bytes) -> Span:
    """Return a lexicographic range."""
    low, high = _text_place(lowest, open_mark=b"("), _text_place(highest, open_mark=b"[")
    return lambda members: (low(members), high(members))


def _text_place(bound: bytes, open_mark: bytes) -> Callable[[SortedSet], int]:
    """Return a function that finds the rank of a bound. With ``open_mark``, an equal member comes before it."""
    mark, text = bound[:1], bound[1:]
    if mark in (b"(", b"["):
        if mark == open_mark:
            text += b"\0"  # the next text in order
        return lambda members: _text_rank(members, text)
    if text or mark not in (b"-", b"+"):
        raise RequestError(NOT_A_TEXT_BOUND)
    return len if mark == b"+" else lambda _members: 0


def _text_rank(members: SortedSet, text: bytes) -> int:
    """Return how many members sort before a string."""
    last = len(members) - 1
    [(_member, lowest)], [(_member, highest)] = members.range(0, 1), members.range(last, 1)
    if lowest == highest:
        return members.below(lowest, text)
    return bisect_left(range(last + 1), text, key=lambda rank: members.range(rank, 1)[0][0])


class Selection(NamedTuple):
    """The members of a sorted set that a command asks for."""

    span: Span
    from_highest: bool
    offset: int
    """The number of members of the range to skip; a negative number skips all."""
    limit: int
    """The most members to return; negative means all."""
    with_scores: bool

    def ranks(self, members: SortedSet) -> tuple[int, int]:
        """Return the lowest selected rank and the number of selected members."""
        begin, end = self.span(members)
        if self.offset < 0:
            return 0, 0
        if self.from_highest:
            end -= self.offset
            begin = max(begin, end - self.limit) if self.limit >= 0 else begin
        else:
            begin += self.offset
            end = min(end, begin + self.limit) if self.limit >= 0 else end
        return (begin, end - begin) if begin < end else (0, 0)


def selection_of(
    args: Args, first: int, span_of: SpanOf | None = None, from_highest: bool | None = None, is_stored: bool = False
) -> Selection:
    """Parse ``min max [options]`` from a position on. Raise RequestError.

    Options decide what the command's name leaves open: BYSCORE or BYLEX if ``span_of`` is None, and REV if
    ``from_highest`` is None.
    """
    offset, limit, with_scores = 0, NO_LIMIT, False
    position = first + 2
    while position < len(args):
        word = args[position].upper()
        if word == b"WITHSCORES" and not is_stored:
            with_scores = True
        elif word == b"LIMIT" and position + 2 < len(args):
            offset, limit = integer(args[position + 1]), integer(args[position + 2])
            position += 2
        elif word == b"REV" and from_highest is None:
            from_highest = True
        elif word in _SPANS and span_of is None:
            span_of = _SPANS[word]
        else:
            raise RequestError(SYNTAX_ERROR)
        position += 1
    span_of = span_of or by_rank
    if span_of is by_rank:
        if limit != NO_LIMIT:
            raise RequestError("syntax error, LIMIT is only supported in combination with either BYSCORE or BYLEX")
        offset = 0
    if with_scores and span_of is by_text:
        raise RequestError("syntax error, WITHSCORES not supported in combination with BYLEX")
    low, high = args[first], args[first + 1]
    if from_highest and span_of is not by_rank:
        low, high = high, low
    span = span_of(low, high)
    return Selection(
        _mirrored(span) if from_highest and span_of is by_rank else span, bool(from_highest), offset, limit, with_scores
    )


def _mirrored(span: Span) -> Span:
    """Return a range whose ranks count from the highest score."""

    def mirrored(members: SortedSet) -> tuple[int, int]:
        begin, end = span(members)
        return len(members) - end, len(members) - begin

    return mirrored


_SPANS: Final[dict[bytes, SpanOf]] = {b"BYSCORE": by_score, b"BYLEX": by_text}
