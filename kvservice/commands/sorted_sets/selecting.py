"""The commands that read, count, copy and remove ranges of a sorted set.

Guarantees: errors are raised before anything has changed; a sorted set that loses its last member is deleted.
Reference: the Redis command pages of ZRANGE, ZRANGESTORE, ZCOUNT, ZREMRANGEBYRANK and their relatives.
"""

from __future__ import annotations

from typing import Final, cast

from kvservice.commands.base.arguments import integer
from kvservice.commands.base.collections import closed, found, opened, read, signal_modified
from kvservice.commands.base.declare import CommandGroup
from kvservice.commands.base.sliced_reads import LONG_FROM, is_long_part, spans
from kvservice.commands.sorted_sets.encodings import gathered, members_reply, range_reply_later, store, taken
from kvservice.commands.sorted_sets.ranges import SpanOf, by_rank, by_score, by_text, ranks_between, selection_of
from kvservice.keyspace.events import SORTED_SET
from kvservice.protocol.reply import Reply
from kvservice.protocol.table import Args, Handler
from kvservice.state_machine.context import Context
from kvservice.structures import SortedSet

_LOG: Final = "O(log(N)) where N is the number of members"
_PART: Final = "O(log(N)+M) where N is the number of members and M that of the range"

command = CommandGroup("sorted-set")


def _ranging(span_of: SpanOf | None = None, from_highest: bool | None = None) -> Handler:
    """Return a command that replies with a range. Its options decide the parameters that are None here."""

    def run(ctx: Context, args: Args) -> Reply:
        selection = selection_of(args, 2, span_of, from_highest)
        members = read(ctx, args[1], SortedSet)
        if members is None:
            return []
        first, count = selection.ranks(members)
        if count >= LONG_FROM and is_long_part(count, len(members)):
            return range_reply_later(members, first, count, selection.from_highest, selection.with_scores)
        if selection.with_scores:
            pairs = members.range(first, count)
            return members_reply(pairs[::-1] if selection.from_highest else pairs, with_scores=True)
        names = members.names(first, count)
        return cast("Reply", names[::-1] if selection.from_highest else names)

    return run


_zrange_with_options: Final = _ranging()


# Compiled code runs the common cases (commands/fast_cases).
@command(
    "zrange key:0 start stop [sortby<BYSCORE | BYLEX>@6.2.0] [REV@6.2.0] [LIMIT=offset_count(offset:integer "
    "count:integer)@6.2.0] [WITHSCORES]", "readonly", keys="RO access", since="1.2.0", complexity=_PART,
    sliced=True,
)  # fmt: skip
def zrange(ctx: Context, args: Args) -> Reply:
    """Returns members by rank, by score or in lexicographic order.

    The case without options is hot.
    """
    if len(args) > 4:
        return _zrange_with_options(ctx, args)
    start, stop = integer(args[2]), integer(args[3])
    members = read(ctx, args[1], SortedSet)
    if members is None:
        return []
    begin, end = ranks_between(len(members), start, stop)
    count = end - begin
    if count >= LONG_FROM and is_long_part(count, len(members)):
        return range_reply_later(members, begin, count, from_highest=False, with_scores=False)
    return cast("Reply", members.names(begin, count)) if count > 0 else []


# Compiled code runs the common cases (commands/fast_cases).
command.add(
    _ranging(by_rank, True), "zrevrange key:0 start:integer stop:integer [WITHSCORES]", "readonly", keys="RO access",
    since="1.2.0", complexity=_PART, sliced=True, summary="Returns members by rank, highest score first.",
)  # fmt: skip
# Compiled code runs the common cases (commands/fast_cases).
command.add(
    _ranging(by_score, False),
    "zrangebyscore key:0 min:double max:double [WITHSCORES@2.0.0] [LIMIT=offset_count(offset:integer count:integer)]",
    "readonly", keys="RO access", since="1.0.5", complexity=_PART, sliced=True,
    summary="Returns the members within a range of scores.",
)  # fmt: skip
command.add(
    _ranging(by_score, True),
    "zrevrangebyscore key:0 max:double min:double [WITHSCORES] [LIMIT=offset_count(offset:integer count:integer)]",
    "readonly", keys="RO access", since="2.2.0", complexity=_PART, sliced=True,
    summary="Returns the members within a range of scores, highest first.",
)  # fmt: skip
command.add(
    _ranging(by_text, False), "zrangebylex key:0 min max [LIMIT=offset_count(offset:integer count:integer)]",
    "readonly", keys="RO access", since="2.8.9", complexity=_PART, sliced=True,
    summary="Returns the members within a lexicographic range.",
)  # fmt: skip
command.add(
    _ranging(by_text, True), "zrevrangebylex key:0 max min [LIMIT=offset_count(offset:integer count:integer)]",
    "readonly", keys="RO access", since="2.8.9", complexity=_PART, sliced=True,
    summary="Returns the members within a lexicographic range, last first.",
)  # fmt: skip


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


@command(
    "zrangestore dst:0 src:1 min max [sortby<BYSCORE | BYLEX>] [REV] [LIMIT=offset_count(offset:integer "
    "count:integer)]", "write denyoom", keys="OW update, RO access", since="6.2.0", complexity=_PART,
    makes_collection=True, copies_to=0,
)  # fmt: skip
def zrangestore(ctx: Context, args: Args) -> Reply:
    """Stores a range of members at another key."""
    selection = selection_of(args, 3, is_stored=True)
    members = read(ctx, args[2], SortedSet) or SortedSet()
    first, count = selection.ranks(members) if len(members) else (0, 0)
    ctx.expect(count)
    return store(ctx, args[1], gathered(members.range(*span) for span in spans(first, count)), b"zrangestore")


command.add(
    _counting(by_score), "zcount key:0 min:double max:double", "readonly fast", keys="RO access", since="2.0.0",
    complexity=_LOG, summary="Counts the members within a range of scores.",
)  # fmt: skip
command.add(
    _counting(by_text), "zlexcount key:0 min max", "readonly fast", keys="RO access", since="2.8.9",
    complexity=_LOG, summary="Counts the members within a lexicographic range.",
)  # fmt: skip
# Compiled code runs the common cases (commands/fast_cases).
command.add(
    _removing(by_rank, b"zremrangebyrank"), "zremrangebyrank key:0 start:integer stop:integer", "write",
    keys="RW delete", since="2.0.0", complexity=_PART, summary="Removes the members within a range of ranks.",
)  # fmt: skip
# Compiled code runs the common cases (commands/fast_cases).
command.add(
    _removing(by_score, b"zremrangebyscore"), "zremrangebyscore key:0 min:double max:double", "write", keys="RW delete",
    since="1.2.0", complexity=_PART, summary="Removes the members within a range of scores.",
)  # fmt: skip
command.add(
    _removing(by_text, b"zremrangebylex"), "zremrangebylex key:0 min max", "write", keys="RW delete", since="2.8.9",
    complexity=_PART, summary="Removes the members within a lexicographic range.",
)  # fmt: skip
