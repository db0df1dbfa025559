"""Commands for ranges of sorted sets: reading, counting, copying and removing them.

Guarantees: errors are raised before anything changed; a sorted set that loses its last member is gone.
Reference: the Redis command pages of ZRANGE, ZRANGESTORE, ZCOUNT, ZREMRANGEBYRANK and their relatives.
"""

from __future__ import annotations

from typing import Final, cast

from kvservice.commands.base.arguments import integer
from kvservice.commands.base.collections import closed, found, opened, read, signal_modified
from kvservice.commands.base.declare import Family, making_collection
from kvservice.commands.base.sliced_reads import LONG_FROM, is_long_part, sliced, spans
from kvservice.commands.sorted_sets.encodings import gathered, store, taken, told, told_later
from kvservice.commands.sorted_sets.ranges import SpanOf, by_rank, by_score, by_text, ranks_between, selection_of
from kvservice.keyspace.events import SORTED_SET
from kvservice.keyspace.value_types import COLLECTIONS_LEVEL
from kvservice.protocol.reply import Reply
from kvservice.protocol.table import ONE_KEY, TWO_KEYS, Args, Handler
from kvservice.state_machine.context import Context
from kvservice.structures import SortedSet


def _ranging(span_of: SpanOf | None = None, from_highest: bool | None = None) -> Handler:
    """Return a command that answers a range; what is None here, options say."""

    def run(ctx: Context, args: Args) -> Reply:
        selection = selection_of(args, 2, span_of, from_highest)
        members = read(ctx, args[1], SortedSet)
        if members is None:
            return []
        first, count = selection.ranks(members)
        if count >= LONG_FROM and is_long_part(count, len(members)):
            return told_later(members, first, count, selection.from_highest, selection.with_scores)
        if selection.with_scores:
            pairs = members.range(first, count)
            return told(pairs[::-1] if selection.from_highest else pairs, with_scores=True)
        names = members.names(first, count)
        return cast("Reply", names[::-1] if selection.from_highest else names)

    return run


_zrange_with_options: Final = _ranging()


def zrange(ctx: Context, args: Args) -> Reply:
    """Answer a range; hot without options."""
    if len(args) > 4:
        return _zrange_with_options(ctx, args)
    start, stop = integer(args[2]), integer(args[3])
    members = read(ctx, args[1], SortedSet)
    if members is None:
        return []
    begin, end = ranks_between(len(members), start, stop)
    count = end - begin
    if count >= LONG_FROM and is_long_part(count, len(members)):
        return told_later(members, begin, count, from_highest=False, with_scores=False)
    return cast("Reply", members.names(begin, count)) if count > 0 else []


def _counting(span_of: SpanOf) -> Handler:
    """Return a command that counts the members of a range."""

    def run(ctx: Context, args: Args) -> Reply:
        span = span_of(args[2], args[3])
        members = read(ctx, args[1], SortedSet)
        if members is None:
            return 0
        begin, end = span(members)
        return max(0, end - begin)

    return run


def _removing(span_of: SpanOf, event: bytes) -> Handler:
    """Return a command that removes a range and answers how many members it had."""

    def run(ctx: Context, args: Args) -> Reply:
        key = args[1]
        span = span_of(args[2], args[3])
        if found(ctx, key, SortedSet) is None:
            return 0
        members = opened(ctx, key, SortedSet)
        begin, end = span(members)
        if begin >= end:
            return 0
        ctx.expect(end - begin)
        cost = members.cost
        for _ in taken(members, begin, end - begin):
            pass
        closed(ctx, key, members, cost, end - begin)
        signal_modified(ctx, SORTED_SET, event, key, members)
        return end - begin

    return run


def zrangestore(ctx: Context, args: Args) -> Reply:
    """Store a range as a sorted set of its own and answer how many members it has."""
    selection = selection_of(args, 3, is_stored=True)
    members = found(ctx, args[2], SortedSet) or SortedSet()
    first, count = selection.ranks(members) if len(members) else (0, 0)
    ctx.expect(count)
    return store(ctx, args[1], gathered(members.range(*span) for span in spans(first, count)), b"zrangestore")


_row = Family("sorted-set", "sortedset", COLLECTIONS_LEVEL).spec
_LOG: Final = "O(log(N)) where N is the number of members"
_PART: Final = "O(log(N)+M) where N is the number of members and M that of the range"
_COUNTS: Final = "readonly fast"

ROWS: Final = [
    sliced(_row("zrange", zrange, -4, "readonly", ONE_KEY, "1.2.0", "Answers a range of members.", _PART)),
    sliced(_row(
        "zrevrange", _ranging(by_rank, True), -4, "readonly", ONE_KEY, "1.2.0",
        "Answers members by rank, highest first.", _PART,
    )),
    sliced(_row(
        "zrangebyscore", _ranging(by_score, False), -4, "readonly", ONE_KEY, "1.0.5",
        "Answers the members of a range of scores.", _PART,
    )),
    sliced(_row(
        "zrevrangebyscore", _ranging(by_score, True), -4, "readonly", ONE_KEY, "2.2.0",
        "Answers the members of a range of scores, highest first.", _PART,
    )),
    sliced(_row(
        "zrangebylex", _ranging(by_text, False), -4, "readonly", ONE_KEY, "2.8.9",
        "Answers the members of a range of texts.", _PART,
    )),
    sliced(_row(
        "zrevrangebylex", _ranging(by_text, True), -4, "readonly", ONE_KEY, "2.8.9",
        "Answers the members of a range of texts, last first.", _PART,
    )),
    making_collection(_row(
        "zrangestore", zrangestore, -5, "write denyoom", TWO_KEYS, "6.2.0",
        "Stores a range of members at another key.", _PART,
    )),
    _row("zcount", _counting(by_score), 4, _COUNTS, ONE_KEY, "2.0.0", "Counts a range of scores.", _LOG),
    _row("zlexcount", _counting(by_text), 4, _COUNTS, ONE_KEY, "2.8.9", "Counts a range of texts.", _LOG),
    _row(
        "zremrangebyrank", _removing(by_rank, b"zremrangebyrank"), 4, "write", ONE_KEY, "2.0.0",
        "Removes members by rank.", _PART,
    ),
    _row(
        "zremrangebyscore", _removing(by_score, b"zremrangebyscore"), 4, "write", ONE_KEY, "1.2.0",
        "Removes a range of scores.", _PART,
    ),
    _row(
        "zremrangebylex", _removing(by_text, b"zremrangebylex"), 4, "write", ONE_KEY, "2.8.9",
        "Removes a range of texts.", _PART,
    ),
]  # fmt: skip
