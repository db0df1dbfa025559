"""Planted bugs of lists, hashes and sorted sets: each node does the same wrong thing, so only clients can tell.

Guarantees: outside of its context nothing is changed.
Leaves to the caller: running a simulation in it (tests/simulation/test_planted_bugs.py).
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any, cast
from unittest.mock import patch

from kvservice.node.commands.registry import TABLE
from kvservice.protocol.reply import Reply
from kvservice.protocol.table import Args, Handler
from kvservice.state_machine.context import Context
from kvservice.state_machine.machine import Machine

Planted = Iterator[None]
SOME_ENTRIES = 5
"""Of so many entries one is done wrongly."""


def _row(name: bytes) -> Any:
    spec = TABLE.find(name)
    assert spec is not None
    return spec


@contextmanager
def _done_otherwise(name: bytes, otherwise: Callable[[Handler], Handler]) -> Planted:
    """Let a command be done by another function, which is made of the right one."""
    spec = _row(name)
    run = spec.run
    # Rows are frozen.
    object.__setattr__(spec, "run", otherwise(run))
    try:
        yield
    finally:
        object.__setattr__(spec, "run", run)


@contextmanager
def applies_a_pop_twice() -> Planted:
    """What comes behind the element that LPOP answers is gone as well."""

    def otherwise(pop: Handler) -> Handler:
        def pop_twice(ctx: Context, args: Args) -> Reply:
            reply = pop(ctx, args)
            if not ctx.index % SOME_ENTRIES:
                pop(ctx, args)
            return reply

        return pop_twice

    with _done_otherwise(b"LPOP", otherwise):
        yield


@contextmanager
def keeps_what_it_moves() -> Planted:
    """LMOVE leaves the element where it was as well."""

    def otherwise(move: Handler) -> Handler:
        def copy(ctx: Context, args: Args) -> Reply:
            reply = move(ctx, args)
            if isinstance(reply, bytes) and not ctx.index % SOME_ENTRIES:
                _row(b"RPUSH").run(ctx, [b"RPUSH", args[1], reply])
            return reply

        return copy

    with _done_otherwise(b"LMOVE", otherwise):
        yield


@contextmanager
def increments_a_field_from_a_stale_value() -> Planted:
    """HINCRBY adds to the sum that it remembers, whatever the field was set to since."""
    sums: dict[tuple[Context, bytes, bytes], int] = {}

    def otherwise(increment: Handler) -> Handler:
        def increment_stale(ctx: Context, args: Args) -> Reply:
            field = (ctx, bytes(args[1]), bytes(args[2]))
            if field in sums:
                _row(b"HSET").run(ctx, [b"HSET", args[1], args[2], b"%d" % sums[field]])
            reply = increment(ctx, args)
            sums[field] = cast("int", reply)
            return reply

        return increment_stale

    with _done_otherwise(b"HINCRBY", otherwise):
        yield


@contextmanager
def forgets_a_pop_at_a_failover() -> Planted:
    """A member that ZPOPMIN took away is there again once another node leads."""
    begin_entry = Machine.begin_entry
    popped: dict[Context, tuple[bytes, bytes, bytes]] = {}

    def otherwise(pop: Handler) -> Handler:
        def pop_and_remember(ctx: Context, args: Args) -> Reply:
            reply = pop(ctx, args)
            if reply:
                member, score = cast("list[Any]", reply)[:2]
                popped[ctx] = bytes(args[1]), b"%d" % score, member
            return reply

        return pop_and_remember

    def begin_anew(machine: Machine, index: int, term: int, stamp_ms: int, payload: bytes) -> None:
        is_new = term != machine.term
        begin_entry(machine, index, term, stamp_ms, payload)
        forgotten = popped.pop(machine.context, None) if is_new else None
        if forgotten is not None:
            machine.context.db = machine.databases[0]
            _row(b"ZADD").run(machine.context, [b"ZADD", *forgotten])

    with _done_otherwise(b"ZPOPMIN", otherwise), patch.object(Machine, "begin_entry", begin_anew):
        yield
