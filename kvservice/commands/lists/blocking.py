# cython: nonecheck=True
"""The blocking list commands. Each acts like its non-blocking form, and returns null if there is no element yet.

Blocking the client and running the command again is done by state_machine/tables/blocked_clients. Inside transactions
and scripts the null is the reply.

Guarantees: errors are raised before anything has changed.
Reference: the Redis command pages of BLPOP, BRPOP, BLMOVE, BRPOPLPUSH and BLMPOP.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Final, cast

from kvservice.commands.base.blocking import first_filled, timeout_ms_of
from kvservice.commands.base.collections import found
from kvservice.commands.base.declare import CommandGroup
from kvservice.commands.lists.push_pop import is_left, many_pop_of, moved, popped, pushed
from kvservice.protocol.reply import NULL_ARRAY, Reply
from kvservice.protocol.table import Args, Blocking
from kvservice.state_machine.context import Context
from kvservice.structures import List

_MOVE: Final = "write denyoom blocking"
_OF_KEYS: Final = "O(N) where N is the number of keys named"

command = CommandGroup("list")


def _pop(ctx: Context, args: Args, left: bool) -> Reply:
    timeout_ms_of(args[-1])
    key, count = first_filled(ctx, args[1:-1], List)
    return [key, *popped(ctx, key, left)] if count else NULL_ARRAY


def _last_timeout_ms(args: Args) -> int:
    return timeout_ms_of(args[-1])


def _all_but_last(args: Args) -> Sequence[bytes]:
    return args[1:-1]


def _unpopped(left: bool) -> Callable[[Context, Args, Reply], None]:
    def give_back(ctx: Context, _args: Args, reply: Reply) -> None:
        key, text = cast("list[bytes]", reply)
        pushed(ctx, key, [text], left)

    return give_back


@command(
    "blpop key:0+ timeout:double", "write blocking", keys="RW access delete", since="2.0.0",
    complexity=_OF_KEYS, blocking=Blocking(b"list", _last_timeout_ms, _all_but_last, _unpopped(left=True)),
)  # fmt: skip
def blpop(ctx: Context, args: Args) -> Reply:
    """Pops the first element of a list, or blocks until there is one."""
    return _pop(ctx, args, left=True)


@command(
    "brpop key:0+ timeout:double", "write blocking", keys="RW access delete", since="2.0.0",
    complexity=_OF_KEYS, blocking=Blocking(b"list", _last_timeout_ms, _all_but_last, _unpopped(left=False)),
)  # fmt: skip
def brpop(ctx: Context, args: Args) -> Reply:
    """Pops the last element of a list, or blocks until there is one."""
    return _pop(ctx, args, left=False)


def _source(args: Args) -> Sequence[bytes]:
    return args[1:2]


def _move(ctx: Context, args: Args, from_left: bool, to_left: bool) -> Reply:
    _key, count = first_filled(ctx, args[1:2], List)
    return moved(ctx, args[1], args[2], from_left, to_left) if count else None


def _unmoved(ctx: Context, args: Args, reply: Reply) -> None:
    """Below feature level 9, move an element back to its source, if it is still at the end to which it was moved."""
    source, target = args[1], args[2]
    from_left, to_left = (is_left(args[3]), is_left(args[4])) if len(args) == 6 else (False, True)
    items = found(ctx, target, List)
    if items is not None and items.at(0 if to_left else len(items) - 1) == reply:
        moved(ctx, target, source, to_left, from_left)


@command(
    "blmove source:0 destination:1 wherefrom<LEFT | RIGHT> whereto<LEFT | RIGHT> timeout:double", _MOVE,
    keys="RW access delete, RW insert", since="6.2.0",
    blocking=Blocking(b"list", _last_timeout_ms, _source, _unmoved, is_move=True),
)  # fmt: skip
def blmove(ctx: Context, args: Args) -> Reply:
    """Moves an element to another list, or blocks until there is one."""
    from_left, to_left = is_left(args[3]), is_left(args[4])
    timeout_ms_of(args[5])
    return _move(ctx, args, from_left, to_left)


@command(
    "brpoplpush source:0 destination:1 timeout:double", _MOVE, keys="RW access delete, RW insert", since="2.2.0",
    blocking=Blocking(b"list", _last_timeout_ms, _source, _unmoved, is_move=True),
)  # fmt: skip
def brpoplpush(ctx: Context, args: Args) -> Reply:
    """Moves the last element of a list to another, or blocks until there is one."""
    timeout_ms_of(args[3])
    return _move(ctx, args, from_left=False, to_left=True)


def _first_timeout_ms(args: Args) -> int:
    return timeout_ms_of(args[1])


def _keys_of_many(args: Args) -> Sequence[bytes]:
    return many_pop_of(args, 2).keys


def _all_unpopped(ctx: Context, args: Args, reply: Reply) -> None:
    key, texts = cast("tuple[bytes, list[bytes]]", reply)
    pushed(ctx, key, texts[::-1], many_pop_of(args, 2).left)


@command(
    "blmpop timeout:double numkeys:integer key:0+ where<LEFT | RIGHT> [COUNT=count:integer]", "write blocking",
    keys="RW access delete", since="7.0.0",
    complexity="O(N+M) where N is the number of keys named and M the number of elements popped",
    blocking=Blocking(b"list", _first_timeout_ms, _keys_of_many, _all_unpopped),
)  # fmt: skip
def blmpop(ctx: Context, args: Args) -> Reply:
    """Pops elements from one of several lists, or blocks until there are some."""
    timeout_ms_of(args[1])
    pop = many_pop_of(args, 2)
    key, count = first_filled(ctx, pop.keys, List)
    return [key, popped(ctx, key, pop.left, min(count, pop.count_max))] if count else NULL_ARRAY
