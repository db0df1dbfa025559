"""Tracks the encoding that Redis would use for a sorted set (listpack or skiplist), and builds range replies.

Guarantees: the encoding follows the configured limits, and a skiplist never becomes a listpack again. A listpack has no
score -0, because Redis stores its scores as text.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from itertools import chain
from typing import Final, cast

from kvservice.commands.base.collections import dropped
from kvservice.commands.base.sliced_reads import later, spans
from kvservice.commands.generic.scan_members import in_their_places
from kvservice.keyspace.events import SORTED_SET
from kvservice.keyspace.pausing import paced, pieces
from kvservice.protocol.long_reply import Pieces
from kvservice.protocol.reply import PairsReply, Reply
from kvservice.state_machine.context import Context
from kvservice.structures import SortedSet

Scored = tuple[bytes, float]
"""A member and its score."""
LISTPACK: Final = 0
SKIPLIST: Final = 1


def _is_large(ctx: Context, members: int, longest: int) -> bool:
    limits = ctx.thresholds
    return members > limits.zset_max_listpack_entries or longest > limits.zset_max_listpack_value


def members_reply(pairs: Sequence[Scored], with_scores: bool) -> list[Reply]:
    """Return members as a reply."""
    return PairsReply(chain.from_iterable(pairs)) if with_scores else [member for member, _score in pairs]


def range_reply_pieces(members: SortedSet, first: int, count: int, from_highest: bool, with_scores: bool) -> Pieces:
    """Yield the reply for a range of ranks, in pieces."""
    step = -1 if from_highest else 1
    for span in spans(first, count, backwards=from_highest):
        if with_scores:
            yield list(chain.from_iterable(members.range(*span)[::step]))
        else:
            yield cast("list[Reply]", members.names(*span)[::step])


def range_reply_later(members: SortedSet, first: int, count: int, from_highest: bool, with_scores: bool) -> Reply:
    """Return a reply for a long range of ranks that is built in slices."""
    kind = PairsReply if with_scores else list
    return later(kind, members, lambda copy: range_reply_pieces(copy, first, count, from_highest, with_scores))


def as_stored(members: SortedSet, scores: list[float]) -> list[float]:
    """Return scores as this sorted set would store them."""
    return scores if members.encoding == SKIPLIST else [score + 0.0 for score in scores]


def may_grow_large(ctx: Context, members: SortedSet, texts: Sequence[bytes]) -> bool:
    """Return whether adding these members may convert a listpack to a skiplist, so that each must be checked."""
    size = len(members) + len(texts)
    return members.encoding == LISTPACK and (_is_large(ctx, size, 0) or _is_large(ctx, size, max(map(len, texts))))


def put(ctx: Context, members: SortedSet, member: bytes, score: float, is_new: bool) -> None:
    """Set the score of a member. Hot path."""
    if members.encoding == LISTPACK:
        if is_new and _is_large(ctx, len(members) + 1, len(member)):
            members.encoding = SKIPLIST
        else:
            score += 0.0
    members.put(member, score)


def taken(members: SortedSet, first: int, count: int) -> Iterator[list[Scored]]:
    """Remove a range of ranks and yield it in pieces, lowest first, so that the caller can pause between them."""
    return (members.take(first, len(piece)) for piece in pieces(range(count)))


def gathered(parts: Iterable[list[Scored]]) -> SortedSet:
    """Build a sorted set from distinct members, pausing between the parts."""
    members = SortedSet()
    for pairs in paced(parts):
        members.extend(pairs)
    return members


def store(ctx: Context, key: bytes, members: SortedSet, event: bytes) -> int:
    """Replace a key's value by a sorted set and send the notification; return the number of members.

    An empty set deletes the key. A ZSCAN in progress over the old value still returns the members that remain.
    """
    size = len(members)
    if not size:
        dropped(ctx, key)
        return 0
    if _is_large(ctx, size, 0) or _is_large(ctx, size, max(map(len, members.names(0, size)))):
        members.encoding = SKIPLIST
    else:
        members = gathered([[(member, score + 0.0) for member, score in members.range(0, size)]])
    old = ctx.db.get(key)
    if type(old) is SortedSet and old.encoding == SKIPLIST:
        members = in_their_places(old, members)
    ctx.db.set(key, members)
    if ctx.on_event is not None:
        ctx.on_event(SORTED_SET, event, key)
    return size
