"""HSCAN, SSCAN and ZSCAN: walking the members of a collection.

A small collection comes in one call, as Redis has it. A large one is walked from its last position down, and the cursor
says how many positions are left. A member never moves to a later position (kvservice/structures), so one that the walk
has not met yet stays in front of it.

Guarantees: a walk returns every member that is there from its beginning to its end, whatever is added or removed
meanwhile, on whatever node, before and after a failover. A cursor costs nothing to keep.
Leaves to the caller: saying which collections are small; ``in_their_places`` where a command such as SUNIONSTORE
puts another collection in the place of a large one.
Reference: the Redis command pages of HSCAN, SSCAN and ZSCAN.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any, TypeVar

from kvservice.commands.base.collections import read
from kvservice.commands.base.glob import matcher
from kvservice.commands.base.sliced_reads import free, is_long_part, items_of, later, spans
from kvservice.commands.generic.scan import options_of, parse_cursor
from kvservice.keyspace.pausing import paced
from kvservice.protocol.reply import Reply
from kvservice.protocol.table import Args
from kvservice.state_machine.context import Context
from kvservice.structures import Collection, Set, SortedSet

Walked = TypeVar("Walked", bound=Collection)
Placed = TypeVar("Placed", Set, SortedSet)


def scan_members(
    ctx: Context,
    args: Args,
    wanted: type[Walked],
    whole: Callable[[Walked], Sequence[Any] | None],
    texts: Callable[[Sequence[Any]], list[Reply]],
) -> Reply:
    """Answer the next cursor and some members.

    ``whole`` returns all items of a small collection in the order in which Redis shows them, and None of a large one.
    ``texts`` returns what the reply has for some items. Raise WrongType and RequestError.
    """
    cursor = parse_cursor(args[2])
    members = read(ctx, args[1], wanted)
    if members is None:
        return [b"0", []]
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


def in_their_places(before: Placed, after: Placed) -> Placed:
    """Return what a command is about to put in the place of a collection, in an order that keeps a walk's promise.

    The members that stay come first, in the same order. ``after`` is used up.
    """
    placed = type(after)()
    items: list[Any]
    placed.form = after.form
    for items in paced(items_of(before)):
        if isinstance(after, Set):
            placed.extend([*filter(after.get, items)])
        else:
            scored = [(name, after.get(name)) for name, _score in items]
            placed.extend([(name, score) for name, score in scored if score is not None])
    if len(placed) < len(after):
        for items in paced(items_of(after)):
            placed.extend(items)
    free(after)
    return placed
