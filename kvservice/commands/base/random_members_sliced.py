"""Picking very many random members in slices: HRANDFIELD, SRANDMEMBER, SPOP and ZRANDMEMBER.

Guarantees: with the same random source, the picks are those of ``random_members.picked``.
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
    """Return whether picking ``count`` members takes long."""
    return abs(count) >= LONG_FROM and is_long_part(-count if count < 0 else min(count, len(members)), len(members))


def picked_later(
    kind: type, random_source: RandomSource, members: Members, count: int, shown: Callable[[list[Any]], list[Reply]]
) -> LongReply:
    """Return the picks as a long reply. ``shown`` converts a piece of items to elements of the reply."""
    reply = later(kind, members, lambda copy: map(shown, picked_in_pieces(random_source, copy, count)))
    reply.size = max(reply.size, -count)
    return reply


def picked_with_pauses(random_source: RandomSource, members: Members, count: int) -> list[Any]:
    """Return the picks for a write, with pauses if they are many."""
    if not are_many(members, count):
        return random_members.picked(random_source, members, count)
    return [item for items in paced(picked_in_pieces(random_source, members, count)) for item in items]


def picked_in_pieces(random_source: RandomSource, members: Members, count: int) -> Iterator[list[Any]]:
    """Yield the picks, a piece at a time."""
    size = len(members)
    if count >= size:
        yield from items_of(members)
    elif count < 0:
        for _first, length in spans(0, -count):
            yield [members.at(random_source.randrange(0, size)) for _ in range(length)]
    else:
        # Not a set: with a million positions, each resize would stall the event loop.
        is_picked = bytearray(size)
        for first, length in spans(size - count, count):
            items = []
            for last in range(first, first + length):
                drawn = random_source.randrange(0, last + 1)
                position = last if is_picked[drawn] else drawn
                is_picked[position] = True
                items.append(members.at(position))
            yield items
