"""Hashes, lists, sets and sorted sets as commands look them up and change them in place.

A command that changes one goes this way::

    members = opened(ctx, key, Set)          # the one at the key, or a new one
    cost = members.cost
    added = sum([members.put(member) for member in args[2:]])
    if added:
        closed(ctx, key, members, cost, added)
        tell(ctx, SET, b"sadd", key, members)

Guarantees: a key that holds another type raises WrongType before anything changed. A collection that is new is stored
by ``closed``, one that is empty is removed by it, and whoever watches the key is told by it.
Leaves to the caller: not calling ``closed`` where nothing changed; ``form``, which says how Redis would store it.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, TypeVar, cast

from kvservice.errors import WrongType
from kvservice.keyspace.events import GENERIC
from kvservice.state_machine.context import Context
from kvservice.structures import Collection
from persistence.compiled import load

Wanted = TypeVar("Wanted", bound=Collection)


def read(ctx: Context, key: bytes, wanted: type[Wanted]) -> Wanted | None:
    """Return the collection at a key or None for a command that reads, and count the hit or miss. Raise WrongType."""
    value = ctx.db.get(key)
    if value is None:
        ctx.missed(key)
        return None
    ctx.hits += 1
    if type(value) is not wanted:
        raise WrongType
    return cast("Wanted", value)


def found(ctx: Context, key: bytes, wanted: type[Wanted]) -> Wanted | None:
    """Return the collection at a key or None, for a command that may write; not to be changed. Raise WrongType."""
    value = ctx.db.get(key)
    if value is not None and type(value) is not wanted:
        raise WrongType
    return cast("Wanted | None", value)


def opened(ctx: Context, key: bytes, wanted: type[Wanted]) -> Wanted:
    """Return the collection at a key to be changed, or a new one that is not stored yet. Raise WrongType."""
    db = ctx.db
    value = db.get(key)
    if value is None:
        return wanted()
    if type(value) is not wanted:
        raise WrongType
    return cast("Wanted", db.opened(key))


def closed(ctx: Context, key: bytes, value: Collection, cost_before: int, changes: int = 1) -> None:
    """Account for a collection of ``opened`` that has changed."""
    ctx.db.closed(key, value, cost_before, changes)


def signal_modified(ctx: Context, kind: bytes, name: bytes, key: bytes, value: Collection) -> None:
    """Tell what a command did to a collection of ``closed``, and that it is gone if it is empty now."""
    if ctx.on_event is not None:
        ctx.on_event(kind, name, key)
        if not len(value):
            ctx.on_event(GENERIC, b"del", key)


def dropped(ctx: Context, key: bytes) -> None:
    """Remove what a command would have replaced by a collection that turned out empty."""
    if ctx.db.delete(key) and ctx.on_event is not None:
        ctx.on_event(GENERIC, b"del", key)


if not TYPE_CHECKING and (compiled := load("kvservice.commands.base.collections_compiled")):
    compiled.take_fallbacks(read, found, opened, closed)
    read, found, opened, closed = compiled.read, compiled.found, compiled.opened, compiled.closed
