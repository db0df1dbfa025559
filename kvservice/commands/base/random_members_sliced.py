"""Very many members picked at random, some at a time: HRANDFIELD, SRANDMEMBER, SPOP and ZRANDMEMBER.

Guarantees: the same chance picks what ``random_members.picked`` does.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Any

from kvservice.commands.base import random_members
from kvservice.commands.base.sliced_reads import LONG_FROM, is_long_part, items_of, later, spans
from kvservice.keyspace.pausing import paced
from kvservice.protocol.long_reply import LongReply
from kvservice.protocol.reply import Reply
from kvservice.state_machine.context import RandomSource
from kvservice.structures import Members


def are_many(members: Members, count: int) -> bool:
    """Tell whether picking so many takes long."""
    return abs(count) >= LONG_FROM and is_long_part(-count if count < 0 else min(count, len(members)), len(members))


def picked_later(
    kind: type, random_source: RandomSource, members: Members, count: int, shown: Callable[[list[Any]], list[Reply]]
) -> LongReply:
    """Return the picks as a long reply. ``shown`` returns what the reply has for some items."""
    return later(kind, members, lambda copy: map(shown, _picked(random_source, copy, count)))


def picked_with_pauses(random_source: RandomSource, members: Members, count: int) -> list[Any]:
    """Return the picks of a write."""
    if not are_many(members, count):
        return random_members.picked(random_source, members, count)
    return [item for items in paced(_picked(random_source, members, count)) for item in items]


def _picked(random_source: RandomSource, members: Members, count: int) -> Iterator[list[Any]]:
    size = len(members)
    if count >= size:
        yield from items_of(members)
    elif count < 0:
        for _first, length in spans(0, -count):
            yield [members.at(random_source.randrange(0, size)) for _ in range(length)]
    else:
        # A set of a million positions would hold everybody up each time that it grows.
        is_picked = bytearray(size)
        for first, length in spans(size - count, count):
            items = []
            for last in range(first, first + length):
                drawn = random_source.randrange(0, last + 1)
                position = last if is_picked[drawn] else drawn
                is_picked[position] = True
                items.append(members.at(position))
            yield items
