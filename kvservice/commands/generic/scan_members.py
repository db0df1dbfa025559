"""HSCAN, SSCAN and ZSCAN: iterating over the members of a collection.

As in Redis, a small collection is returned in one call. A large one is scanned from its last position down, and the
cursor is the number of positions left. A member never moves to a higher position (kvservice/structures), so the scan
cannot miss one that it has not reached yet.

Guarantees: an iteration returns every member that exists from its start to its end, whatever is added or removed
meanwhile, on any node, and across failovers. A cursor needs no state on the server.
Leaves to the caller: deciding which collections are small; calling ``in_their_places`` when a command such as
SUNIONSTORE replaces a large collection.
Reference: the Redis command pages of HSCAN, SSCAN and ZSCAN.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any, Final

from kvservice.commands.base.collections import read
from kvservice.commands.base.sliced_reads import free, is_long_part, later, spans
from kvservice.commands.generic.scan import options_of, parse_cursor
from kvservice.keyspace.pausing import paced
from kvservice.protocol.glob import matcher
from kvservice.protocol.reply import Reply
from kvservice.protocol.table import Args
from kvservice.state_machine.behaviour_levels import SCAN_OMITS_VALUES
from kvservice.state_machine.context import Context
from kvservice.structures import Hash, Members, Set, SortedSet
from kvservice.structures.packed import Scores, extend_from

_NAMES_ONLY: Final[dict[type, bytes]] = {Hash: b"NOVALUES", SortedSet: b"NOSCORES"}


def scan_members[Walked: Members](
    ctx: Context,
    args: Args,
    wanted: type[Walked],
    whole: Callable[[Walked], Sequence[Any] | None],
    texts: Callable[[Sequence[Any]], list[Reply]],
) -> Reply:
    """Return the next cursor and a page of members. Raise WrongType or RequestError.

    ``whole`` returns all items of a small collection in Redis's order, and None for a large one. ``texts`` converts
    items to elements of the reply.
    """
    cursor = parse_cursor(args[2])
    members = read(ctx, args[1], wanted)
    if members is None:
        return [b"0", []]
    if (word := _NAMES_ONLY.get(wanted)) and word in _option_words(args) and ctx.tables.level >= SCAN_OMITS_VALUES:
        args, texts = _without(word, args), _names
    count, pattern, _type_name = options_of(args, 3, has_type=False)
    items = whole(members)
    if items is not None:
        return [b"0", texts(_matching(items, pattern, wanted))]
    first, count = page(len(members), cursor, count)
    if not is_long_part(count, len(members)):
        return [b"%d" % first, texts(_matching(members.items(first, count), pattern, wanted))]
    reply = later(
        list,
        members,
        lambda copy: (texts(_matching(copy.items(*span), pattern, wanted)) for span in spans(first, count)),
    )
    reply.cursor = b"%d" % first
    return reply


def _option_words(args: Args) -> set[bytes]:
    """Return the names of the options up to the first that has no operand, and perhaps further words."""
    return {*map(bytes.upper, args[3::2])}


def _without(word: bytes, args: Args) -> Args:
    """Return a scan without an option that has no operand. A pattern may be the same word, and stays."""
    kept, position = [*args[:3]], 3
    while position < len(args):
        if args[position].upper() == word:
            position += 1
        else:
            kept += args[position : position + 2]
            position += 2
    return kept


def _names(items: Sequence[Any]) -> list[Reply]:
    return [name for name, _value in items]


def _matching(items: Sequence[Any], pattern: bytes | None, wanted: type) -> Sequence[Any]:
    if pattern is None:
        return items
    matches = matcher(pattern)
    return list(filter(matches, items)) if wanted is Set else [item for item in items if matches(item[0])]


def page(size: int, cursor: int, count: int) -> tuple[int, int]:
    """Return the first position of the next ``count`` items, which is also the next cursor, and how many they are."""
    end = min(cursor or size, size)
    first = max(0, end - count)
    return first, end - first


def in_their_places[Placed: (Set, SortedSet)](before: Placed, after: Set | Scores) -> Placed:
    """Reorder ``after``, which is about to replace ``before``, so that running scans miss no member.

    The members that stay come first, in their old order. ``after`` is consumed.
    """
    placed = type(before)()
    placed.encoding = after.encoding
    for first, count in paced(spans(0, len(before))):
        extend_from(placed, before, first, count, after)
    if len(placed) < len(after):
        for first, count in paced(spans(0, len(after))):
            extend_from(placed, after, first, count)
    free(after)
    return placed
