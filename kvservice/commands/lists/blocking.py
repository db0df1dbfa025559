"""Commands that wait for a list: each does what the one without a B does, or answers null if there is nothing yet.

Who waits, and when a command runs again, is decided elsewhere (state_machine/tables/blocked_clients). Inside
transactions and scripts the null is the answer.

Guarantees: errors are raised before anything changed.
Reference: the Redis command pages of BLPOP, BRPOP, BLMOVE, BRPOPLPUSH and BLMPOP.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Final, cast

from kvservice.commands.base.blocking import blocking, timeout_ms_of
from kvservice.commands.base.collections import found
from kvservice.commands.base.declare import Family, keys_counted_at
from kvservice.commands.lists.push_pop import is_left, many_pop_of, moved, popped, popped_from_first, pushed
from kvservice.keyspace.value_types import COLLECTIONS_LEVEL
from kvservice.protocol.reply import NULL_ARRAY, Reply
from kvservice.protocol.table import NO_KEYS, TWO_KEYS, Args, Blocking, KeySpec
from kvservice.state_machine.context import Context
from kvservice.structures import List


def _pop(ctx: Context, args: Args, left: bool) -> Reply:
    timeout_ms_of(args[-1])
    for key in args[1:-1]:
        if found(ctx, key, List) is not None:
            return [key, *popped(ctx, key, left)]
    return NULL_ARRAY


def blpop(ctx: Context, args: Args) -> Reply:
    """Take away the first text of the first list that there is; answer its key and the text."""
    return _pop(ctx, args, left=True)


def brpop(ctx: Context, args: Args) -> Reply:
    """Take away the last text of the first list that there is; answer its key and the text."""
    return _pop(ctx, args, left=False)


def blmove(ctx: Context, args: Args) -> Reply:
    """Move a text from an end of a list to an end of another; answer it."""
    from_left, to_left = is_left(args[3]), is_left(args[4])
    timeout_ms_of(args[5])
    return moved(ctx, args[1], args[2], from_left, to_left)


def brpoplpush(ctx: Context, args: Args) -> Reply:
    """Move the last text of a list to the front of another; answer it."""
    timeout_ms_of(args[3])
    return moved(ctx, args[1], args[2], from_left=False, to_left=True)


def blmpop(ctx: Context, args: Args) -> Reply:
    """Take texts away from the first of some lists that is there; answer its key and them."""
    timeout_ms_of(args[1])
    return popped_from_first(ctx, many_pop_of(args, 2))


def _unpopped(left: bool) -> Callable[[Context, Args, Reply], None]:
    def give_back(ctx: Context, _args: Args, reply: Reply) -> None:
        key, text = cast("list[bytes]", reply)
        pushed(ctx, key, [text], left)

    return give_back


def _all_unpopped(ctx: Context, args: Args, reply: Reply) -> None:
    key, texts = cast("tuple[bytes, list[bytes]]", reply)
    pushed(ctx, key, texts[::-1], many_pop_of(args, 2).left)


def _unmoved(ctx: Context, args: Args, reply: Reply) -> None:
    """Move a text back if it is still where it was moved to."""
    source, target = args[1], args[2]
    from_left, to_left = (is_left(args[3]), is_left(args[4])) if len(args) == 6 else (False, True)
    items = found(ctx, target, List)
    if items is not None and items.at(0 if to_left else len(items) - 1) == reply:
        moved(ctx, target, source, to_left, from_left)


def _all_but_last(args: Args) -> Sequence[bytes]:
    return args[1:-1]


def _source(args: Args) -> Sequence[bytes]:
    return args[1:2]


def _keys_of_many(args: Args) -> Sequence[bytes]:
    return many_pop_of(args, 2).keys


def _first_timeout_ms(args: Args) -> int:
    return timeout_ms_of(args[1])


def _last_timeout_ms(args: Args) -> int:
    return timeout_ms_of(args[-1])


_row = Family("list", "list", COLLECTIONS_LEVEL).spec
_KEYS: Final = KeySpec(1, -2, 1)
_POP: Final = "write blocking"
_MOVE: Final = "write denyoom blocking"
_OF_KEYS: Final = "O(N) where N is the number of keys named"

ROWS: Final = [
    blocking(
        _row("blpop", blpop, -3, _POP, _KEYS, "2.0.0", "Removes and returns a first element; may wait.", _OF_KEYS),
        Blocking(b"list", _last_timeout_ms, _all_but_last, _unpopped(left=True)),
    ),
    blocking(
        _row("brpop", brpop, -3, _POP, _KEYS, "2.0.0", "Removes and returns a last element; may wait.", _OF_KEYS),
        Blocking(b"list", _last_timeout_ms, _all_but_last, _unpopped(left=False)),
    ),
    blocking(
        _row("blmove", blmove, 6, _MOVE, TWO_KEYS, "6.2.0", "Moves an element to another list; may wait."),
        Blocking(b"list", _last_timeout_ms, _source, _unmoved),
    ),
    blocking(
        _row("brpoplpush", brpoplpush, 4, _MOVE, TWO_KEYS, "2.2.0", "Moves a last element to another list; may wait."),
        Blocking(b"list", _last_timeout_ms, _source, _unmoved),
    ),
    blocking(
        _row(
            "blmpop", blmpop, -5, _POP, NO_KEYS, "7.0.0", "Removes and returns elements of a list; may wait.",
            "O(N+M) where N is the number of keys named and M the number of elements popped",
            find_keys=keys_counted_at(2),
        ),
        Blocking(b"list", _first_timeout_ms, _keys_of_many, _all_unpopped),
    ),
]  # fmt: skip
