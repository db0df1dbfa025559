"""ZRANDMEMBER and ZSCAN.

Guarantees: those of commands/base/random_members and commands/generic/scan_members.
Reference: the Redis command pages of ZRANDMEMBER and ZSCAN.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from kvservice.commands.base.arguments import SYNTAX_ERROR
from kvservice.commands.base.collections import read
from kvservice.commands.base.declare import CommandGroup
from kvservice.commands.base.random_members import OUT_OF_RANGE, count_of, picked
from kvservice.commands.base.random_members_sliced import are_many, picked_later
from kvservice.commands.base.range_replies import range_reply
from kvservice.commands.generic.scan_members import scan_members
from kvservice.commands.sorted_sets.encodings import LISTPACK, Scored, members_reply
from kvservice.errors import RequestError
from kvservice.keyspace.values import INT64_MAX
from kvservice.protocol.encoding import format_double
from kvservice.protocol.reply import PairsReply, Reply
from kvservice.protocol.table import Args
from kvservice.state_machine.context import Context
from kvservice.structures import SortedSet

command = CommandGroup("sorted-set")


@command(
    "zrandmember key:0 [options(count:integer [WITHSCORES])]", "readonly", keys="RO access", since="6.2.0",
    reads_node_state=True,
    complexity="O(N) where N is the number of members returned", tips="nondeterministic_output", sliced=True,
)  # fmt: skip
def zrandmember(ctx: Context, args: Args) -> Reply:
    """Returns random members of a sorted set.

    With a negative count, a member may be returned more than once.
    """
    if len(args) == 2:
        members = read(ctx, args[1], SortedSet)
        return None if members is None else members.at(ctx.read_random_source.randrange(0, len(members)))[0]
    count = count_of(args[2])
    with_scores = len(args) > 3
    if with_scores and (len(args) > 4 or args[3].upper() != b"WITHSCORES"):
        raise RequestError(SYNTAX_ERROR)
    if with_scores and abs(count) > INT64_MAX // 2:
        raise RequestError(OUT_OF_RANGE)
    members = read(ctx, args[1], SortedSet)
    if members is None:
        return []
    if count >= len(members):
        return range_reply(ctx, members, 0, len(members), names=True, values=with_scores, backwards=True)
    if are_many(members, count):
        kind = PairsReply if with_scores else list
        return picked_later(
            kind, ctx.read_random_source, members, count, lambda pairs: list(members_reply(pairs, with_scores))
        )
    return members_reply(picked(ctx.read_random_source, members, count), with_scores)


@command(
    "zscan key:0 cursor:integer [MATCH=pattern:pattern] [COUNT=count:integer] [NOSCORES]", "readonly", keys="RO access",
    since="2.8.0", complexity="O(N) where N is COUNT", tips="nondeterministic_output", sliced=True,
)  # fmt: skip
def zscan(ctx: Context, args: Args) -> Reply:
    """Returns one page of a sorted set's members and a cursor for the next."""
    is_large = False

    def whole(members: SortedSet) -> list[Scored] | None:
        nonlocal is_large
        is_large = members.encoding != LISTPACK
        return None if is_large else members.range(0, len(members))

    def texts(items: Sequence[Any]) -> list[Reply]:
        # Redis prints the scores of a large sorted set with 17 digits here, and nowhere else.
        printed = b"%.17g".__mod__ if is_large else format_double
        return [text for member, score in items for text in (member, printed(score))]

    return scan_members(ctx, args, SortedSet, whole, texts)
