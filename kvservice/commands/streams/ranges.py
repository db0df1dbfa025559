"""XRANGE and XREVRANGE.

Guarantees: the errors of Redis 7.2, in the same order.
Reference: redis/src/t_stream.c, xrangeGenericCommand.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from kvservice.commands.base.arguments import SYNTAX_ERROR, integer
from kvservice.commands.base.collections import read
from kvservice.commands.base.declare import CommandGroup
from kvservice.commands.base.sliced_reads import LONG_FROM
from kvservice.commands.streams.ids import first_of, last_of
from kvservice.errors import RequestError
from kvservice.protocol.long_reply import LongReply
from kvservice.protocol.reply import NULL_ARRAY, Reply
from kvservice.protocol.table import Args
from kvservice.state_machine.context import Context
from kvservice.structures import Stream
from kvservice.structures.entries import answered
from kvservice.structures.id_map import ALL
from kvservice.structures.stream_nodes import Entries

PIECE: Final = 100
"""A long reply is built in pieces of this many entries. It is small because each entry has several fields."""
_OF_RETURNED: Final = "O(N) where N is the number of entries returned"

command = CommandGroup("stream")


def _count_of(args: Args) -> int:
    """Parse the COUNT option after the range."""
    count = ALL
    for at in range(4, len(args), 2):
        if args[at].upper() != b"COUNT" or at + 1 == len(args):
            raise RequestError(SYNTAX_ERROR)
        count = max(0, integer(args[at + 1]))
    return count


@command(
    "xrange key:0 start end [COUNT=count:integer]", "readonly", keys="RO access", since="5.0.0",
    complexity=_OF_RETURNED, sliced=True,
)  # fmt: skip
def xrange(ctx: Context, args: Args) -> Reply:
    """Returns entries within a range of IDs."""
    first, last, count = first_of(args[2]), last_of(args[3]), _count_of(args)
    stream = read(ctx, args[1], Stream)
    if stream is None:
        return []
    found = stream.entries.between(first, last, min(count, LONG_FROM))
    if len(found) == LONG_FROM:
        return _later(stream, first, last, count, backwards=False)
    return answered(found) if count else NULL_ARRAY


@command(
    "xrevrange key:0 end start [COUNT=count:integer]", "readonly", keys="RO access", since="5.0.0",
    complexity=_OF_RETURNED, sliced=True,
)  # fmt: skip
def xrevrange(ctx: Context, args: Args) -> Reply:
    """Returns entries within a range of IDs, the newest first."""
    first, last, count = first_of(args[3]), last_of(args[2]), _count_of(args)
    stream = read(ctx, args[1], Stream)
    if stream is None:
        return []
    found = stream.entries.between_reversed(last, first, min(count, LONG_FROM))
    if len(found) == LONG_FROM:
        return _later(stream, first, last, count, backwards=True)
    return answered(found) if count else NULL_ARRAY


def _later(stream: Stream, first: int, last: int, count: int, backwards: bool) -> LongReply:
    """Return a long range. Only the entries are copied, because the groups may be many."""
    copy = stream.entries.copy()
    reply = LongReply(list, _pieces(copy, first, last, count, backwards))
    reply.copies.append(copy)
    reply.copied_bytes = stream.cost
    reply.size = min(count, len(copy))
    return reply


def _pieces(entries: Entries, first: int, last: int, count: int, backwards: bool) -> Iterator[list[Reply]]:
    while count and first <= last:
        length = min(count, PIECE)
        found = entries.between_reversed(last, first, length) if backwards else entries.between(first, last, length)
        if not found:
            return
        count -= len(found)
        first, last = (first, found[-1][0] - 1) if backwards else (found[-1][0] + 1, last)
        yield answered(found)
