"""Lists by position and by content: ranges, single texts, searching, removing.

Guarantees: errors are raised before anything changed; a list that loses its last text is gone. A range of any length
is cut off in whole blocks, and texts are searched for at C speed.
Reference: the Redis command pages of the list group.
"""

from __future__ import annotations

from typing import Final, cast

from kvservice.commands.base.arguments import SYNTAX_ERROR, at_least, integer
from kvservice.commands.base.collections import closed, found, opened, read, signal_modified
from kvservice.commands.base.declare import Family
from kvservice.commands.base.list_encodings import after_shrinking, before_growth
from kvservice.commands.base.sliced_reads import LONG_FROM, is_long_part, later, sliced, texts_of
from kvservice.errors import RequestError
from kvservice.keyspace.events import LIST
from kvservice.keyspace.value_types import COLLECTIONS_LEVEL
from kvservice.keyspace.values import INT64_MAX, INT64_MIN
from kvservice.protocol.reply import OK, Reply
from kvservice.protocol.table import ONE_KEY, Args
from kvservice.state_machine.context import Context
from kvservice.structures import List

OUT_OF_RANGE: Final = "index out of range"
NO_SUCH_KEY: Final = "no such key"
NO_NEGATIVE_OF_IT: Final = f"value is out of range, value must between {-INT64_MAX} and {INT64_MAX}"
NO_RANK: Final = (
    "RANK can't be zero: use 1 to start from the first match, 2 from the second ... "
    "or use negative to start from the end of the list"
)
ALL: Final = (1 << 32) - 1
"""More than any list has."""


def span_of(first: int, last: int, length: int) -> tuple[int, int]:
    """Return the first position and the number of texts between two positions; negative ones count from the end."""
    first = max(first + length, 0) if first < 0 else first
    last = last + length if last < 0 else min(last, length - 1)
    return (first, last - first + 1) if first <= last else (0, 0)


def signed(text: bytes) -> int:
    """Return an integer of which there is a negative. Raise RequestError."""
    number = integer(text)
    if number == INT64_MIN:
        raise RequestError(NO_NEGATIVE_OF_IT)
    return number


def lrange(ctx: Context, args: Args) -> Reply:
    """Answer the texts from a first to a last position, both included."""
    first, last = integer(args[2]), integer(args[3])
    items = read(ctx, args[1], List)
    if items is None:
        return []
    first, count = span_of(first, last, len(items))
    if count >= LONG_FROM and is_long_part(count, len(items)):
        return _range_later(items, first, count)
    return cast("Reply", items.items(first, count))


def _range_later(items: List, first: int, count: int) -> Reply:
    return later(list, items, lambda copy: texts_of(copy, first, count))


def ltrim(ctx: Context, args: Args) -> Reply:
    """Keep the texts from a first to a last position only."""
    first, last = integer(args[2]), integer(args[3])
    key = args[1]
    if found(ctx, key, List) is None:
        return OK
    items = opened(ctx, key, List)
    cost, length = items.cost, len(items)
    first, count = span_of(first, last, length)
    items.drop(length - first - count, left=False)
    items.drop(first, left=True)
    after_shrinking(ctx, items)
    # Who watches the key is told even if it has all texts still.
    closed(ctx, key, items, cost, length - count)
    signal_modified(ctx, LIST, b"ltrim", key, items)
    return OK


def lindex(ctx: Context, args: Args) -> Reply:
    """Answer the text at a position, or null."""
    items = read(ctx, args[1], List)
    if items is None:
        return None
    position = integer(args[2])
    position += len(items) if position < 0 else 0
    return items.at(position) if 0 <= position < len(items) else None


def lset(ctx: Context, args: Args) -> Reply:
    """Replace the text at a position."""
    key = args[1]
    items = found(ctx, key, List)
    if items is None:
        raise RequestError(NO_SUCH_KEY)
    position = integer(args[2])
    position += len(items) if position < 0 else 0
    if not 0 <= position < len(items):
        raise RequestError(OUT_OF_RANGE)
    items = opened(ctx, key, List)
    cost = items.cost
    before_growth(ctx, items, args[3:])
    items.remove(position)
    items.insert(position, args[3])
    after_shrinking(ctx, items)
    closed(ctx, key, items, cost)
    signal_modified(ctx, LIST, b"lset", key, items)
    return OK


def linsert(ctx: Context, args: Args) -> Reply:
    """Put a text before or after another one; answer how long the list is, or -1 if the other one is not there."""
    key, word = args[1], args[2].upper()
    if word not in (b"BEFORE", b"AFTER"):
        raise RequestError(SYNTAX_ERROR)
    items = found(ctx, key, List)
    if items is None:
        return 0
    positions = items.find(args[3], 1, ALL, left=True)
    if not positions:
        return -1
    items = opened(ctx, key, List)
    cost = items.cost
    before_growth(ctx, items, args[4:])
    items.insert(positions[0] + (word == b"AFTER"), args[4])
    closed(ctx, key, items, cost)
    signal_modified(ctx, LIST, b"linsert", key, items)
    return len(items)


def lrem(ctx: Context, args: Args) -> Reply:
    """Remove texts that are equal to one, all or some from one end on; answer how many there were."""
    key, count = args[1], signed(args[2])
    items = found(ctx, key, List)
    if items is None:
        return 0
    positions = items.find(args[3], min(abs(count) or ALL, ALL), ALL, left=count >= 0)
    if positions:
        items = opened(ctx, key, List)
        cost = items.cost
        items.remove_at(positions if count >= 0 else positions[::-1])
        after_shrinking(ctx, items)
        closed(ctx, key, items, cost, len(positions))
        signal_modified(ctx, LIST, b"lrem", key, items)
    return len(positions)


def lpos(ctx: Context, args: Args) -> Reply:
    """Answer where a text is: the first place from an end on, or some of them."""
    rank, count, reach = 1, -1, 0
    for at in range(3, len(args), 2):
        word = args[at].upper()
        if word not in (b"RANK", b"COUNT", b"MAXLEN") or at + 1 == len(args):
            raise RequestError(SYNTAX_ERROR)
        if word == b"RANK":
            rank = signed(args[at + 1])
            if rank == 0:
                raise RequestError(NO_RANK)
        elif word == b"COUNT":
            count = at_least(0, args[at + 1], "COUNT can't be negative")
        else:
            reach = at_least(0, args[at + 1], "MAXLEN can't be negative")
    items = read(ctx, args[1], List)
    before = abs(rank) - 1
    positions: list[int] = []
    if items is not None and before < len(items):
        wanted = before + abs(count) if count else ALL
        positions = items.find(args[2], min(wanted, ALL), min(reach or ALL, ALL), left=rank > 0)[before:]
    if count < 0:
        return positions[0] if positions else None
    return cast("Reply", positions)


_row = Family("list", "list", COLLECTIONS_LEVEL).spec
_OF_SPAN: Final = "O(S+N) where S is how far the first element is from an end and N the number of elements returned"
_OF_WAY: Final = "O(N) where N is the number of elements up to the one named"
_OF_LIST: Final = "O(N) where N is the length of the list"
_OF_REMOVED: Final = "O(N) where N is the number of elements removed"

ROWS: Final = [
    sliced(_row("lrange", lrange, 4, "readonly", ONE_KEY, "1.0.0", "Returns a range of elements.", _OF_SPAN)),
    _row("ltrim", ltrim, 4, "write", ONE_KEY, "1.0.0", "Removes all elements outside a range.", _OF_REMOVED),
    _row("lindex", lindex, 3, "readonly", ONE_KEY, "1.0.0", "Returns an element by its position.", _OF_WAY),
    _row("lset", lset, 4, "write denyoom", ONE_KEY, "1.0.0", "Replaces an element by its position.", _OF_WAY),
    _row("linsert", linsert, 5, "write denyoom", ONE_KEY, "2.2.0", "Puts an element beside another one.", _OF_WAY),
    _row("lrem", lrem, 4, "write", ONE_KEY, "1.0.0", "Removes elements that are equal to one.", _OF_LIST),
    _row("lpos", lpos, -3, "readonly", ONE_KEY, "6.0.6", "Returns where an element is.", _OF_LIST),
]
