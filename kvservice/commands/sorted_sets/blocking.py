# cython: nonecheck=True
"""The blocking sorted set commands. Each acts like its non-blocking form, and returns null if there is no member.

Guarantees: errors are raised before anything has changed.
Reference: the Redis command pages of BZPOPMIN, BZPOPMAX and BZMPOP.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final, cast

from kvservice.commands.base.blocking import first_filled, timeout_ms_of
from kvservice.commands.base.declare import CommandGroup
from kvservice.commands.sorted_sets.members import zadd
from kvservice.commands.sorted_sets.popping import choice_of, popped, popped_of_first
from kvservice.protocol.reply import NULL_ARRAY, Reply
from kvservice.protocol.table import Args, Blocking
from kvservice.state_machine.context import Context
from kvservice.structures import SortedSet

_OF_KEYS: Final = "O(log(N)) where N is the number of members of the sorted set"

command = CommandGroup("sorted-set")


def _pop(ctx: Context, args: Args, highest: bool) -> Reply:
    timeout_ms_of(args[-1])
    key, count = first_filled(ctx, args[1:-1], SortedSet)
    return [key, *popped(ctx, key, highest)[0]] if count else NULL_ARRAY


def _timeout_ms(args: Args) -> int:
    return timeout_ms_of(args[-1])


def _keys(args: Args) -> Sequence[bytes]:
    return args[1:-1]


def _unpopped(ctx: Context, _args: Args, reply: Reply) -> None:
    key, member, score = cast("tuple[bytes, bytes, float]", reply)
    _add_again(ctx, key, [(member, score)])


@command(
    "bzpopmin key:0+ timeout:double", "write blocking fast", keys="RW access delete", since="5.0.0",
    complexity=_OF_KEYS, blocking=Blocking(b"zset", _timeout_ms, _keys, _unpopped),
)  # fmt: skip
def bzpopmin(ctx: Context, args: Args) -> Reply:
    """Pops the member with the lowest score, or blocks until there is one."""
    return _pop(ctx, args, highest=False)


@command(
    "bzpopmax key:0+ timeout:double", "write blocking fast", keys="RW access delete", since="5.0.0",
    complexity=_OF_KEYS, blocking=Blocking(b"zset", _timeout_ms, _keys, _unpopped),
)  # fmt: skip
def bzpopmax(ctx: Context, args: Args) -> Reply:
    """Pops the member with the highest score, or blocks until there is one."""
    return _pop(ctx, args, highest=True)


def _all_unpopped(ctx: Context, _args: Args, reply: Reply) -> None:
    key, pairs = cast("tuple[bytes, list[tuple[bytes, float]]]", reply)
    _add_again(ctx, key, pairs)


@command(
    "bzmpop timeout:double numkeys:integer key:0+ where<MIN | MAX> [COUNT=count:integer]", "write blocking",
    keys="RW access delete", since="7.0.0",
    complexity="O(K+M*log(N)) where K is the number of keys named, M that of members popped and N that of all",
    blocking=Blocking(
        b"zset", lambda args: timeout_ms_of(args[1]), lambda args: choice_of(args, 2).keys, _all_unpopped
    ),
)  # fmt: skip
def bzmpop(ctx: Context, args: Args) -> Reply:
    """Pops members from one of several sorted sets, or blocks until there are some."""
    timeout_ms_of(args[1])
    choice = choice_of(args, 2)
    key, count = first_filled(ctx, choice.keys, SortedSet)
    return popped_of_first(ctx, choice._replace(keys=[key])) if count else NULL_ARRAY


def _add_again(ctx: Context, key: bytes, pairs: Sequence[tuple[bytes, float]]) -> None:
    """Put popped members back. A member that was added again in the meantime keeps its new score."""
    words = [word for member, score in pairs for word in (repr(score).encode(), member)]
    zadd(ctx, [b"ZADD", key, b"NX", *words])
