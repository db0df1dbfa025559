# cython: nonecheck=True, annotation_typing=False
"""Looks up and changes consumer groups and their consumers, for the stream commands.

A command that changes groups gets its stream from ``opened`` (commands/base/collections) like any other write, but ends
with ``noted`` instead of ``closed``. As in Redis, a change of groups neither breaks a WATCH nor wakes blocked clients.

Guarantees: the error texts of Redis.
"""

from __future__ import annotations

from kvservice.errors import NoGroup, RequestError
from kvservice.keyspace.events import STREAM
from kvservice.keyspace.values import INT64_MAX
from kvservice.protocol.table import QUOTED_BYTES_MAX, Args
from kvservice.state_machine.behaviour_levels import DELIVERY_COUNT_SATURATES
from kvservice.state_machine.context import Context
from kvservice.structures import Stream
from kvservice.structures.streams import Consumer, Group


def quoted(name: bytes) -> str:
    """Return a name as error texts quote it: up to its first zero byte."""
    return name.partition(b"\0")[0].decode("utf-8", "surrogateescape")


def bad_syntax(container: str, args: Args) -> RequestError:
    """Return the error for a subcommand with invalid arguments."""
    subcommand = quoted(args[1][:QUOTED_BYTES_MAX])
    return RequestError(f"unknown subcommand or wrong number of arguments for '{subcommand}'. Try {container} HELP.")


def count_lookup(ctx: Context, key: bytes) -> None:
    """Count a keyspace hit or miss, as Redis does for the commands with which consumers read, claim and acknowledge."""
    if ctx.db.get(key) is None:
        ctx.missed(key)
    else:
        ctx.hits += 1


def group_of(stream: Stream | None, key: bytes, name: bytes, suffix: str = "") -> Group:
    """Return a group of the stream at a key. If there is none, raise NoGroup with ``suffix`` appended to its text."""
    group = None if stream is None else stream.groups.get(name)
    if group is None:
        raise NoGroup(f"No such key '{quoted(key)}' or consumer group '{quoted(name)}'{suffix}")
    return group


def named_group(stream: Stream, key: bytes, name: bytes) -> Group:
    """Return a group of an existing stream. Raise NoGroup."""
    group = stream.groups.get(name)
    if group is None:
        raise NoGroup(f"No such consumer group '{quoted(name)}' for key name '{quoted(key)}'")
    return group


def seen(ctx: Context, key: bytes, stream: Stream, group: Group, name: bytes) -> Consumer:
    """Return a consumer, creating it if necessary, and update the time at which it was last seen."""
    now_ms = ctx.clock.now_ms
    consumer = group.consumers.get(name)
    if consumer is None:
        return added(ctx, key, stream, group, name)
    consumer.seen_ms = now_ms
    return consumer


def added(ctx: Context, key: bytes, stream: Stream, group: Group, name: bytes) -> Consumer:
    """Add a consumer."""
    cost = stream.cost
    consumer = stream.add_consumer(group, name, ctx.clock.now_ms)
    noted(ctx, stream, cost)
    if ctx.on_event is not None:
        ctx.on_event(STREAM, b"xgroup-createconsumer", key)
    return consumer


def one_more(times: int, level: int) -> int:
    """Return a delivery count after another delivery. The highest one, which XNACK FATAL sets, stays as it is."""
    return times if times >= INT64_MAX and level >= DELIVERY_COUNT_SATURATES else times + 1


def noted(ctx: Context, stream: Stream, cost_before: int, changes: int = 1) -> None:
    """Update the memory accounting of a stream from ``opened`` after its groups have changed."""
    ctx.db.resized(cost_before, stream.cost, changes)
