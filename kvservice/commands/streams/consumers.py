"""Groups and their consumers as commands look them up and change them.

A command that changes groups takes its stream from ``opened`` (kvservice/commands/base/collections), as all do, and
accounts for it by ``noted`` instead of ``closed``: as in Redis, who watches a key or waits for it is not told of its
groups.

Guarantees: errors say what Redis says.
"""

from __future__ import annotations

from kvservice.errors import NoGroup, RequestError
from kvservice.keyspace.events import STREAM
from kvservice.protocol.table import QUOTED_BYTES_MAX, Args
from kvservice.state_machine.context import Context
from kvservice.structures import Stream
from kvservice.structures.streams import Consumer, Group


def quoted(name: bytes) -> str:
    """Return a name as errors repeat it: up to its first zero byte."""
    return name.partition(b"\0")[0].decode("utf-8", "surrogateescape")


def bad_syntax(container: str, args: Args) -> RequestError:
    """Return the error for a subcommand whose arguments say nothing."""
    subcommand = quoted(args[1][:QUOTED_BYTES_MAX])
    return RequestError(f"unknown subcommand or wrong number of arguments for '{subcommand}'. Try {container} HELP.")


def group_of(stream: Stream | None, key: bytes, name: bytes, behind: str = "") -> Group:
    """Return a group of the stream at a key. Raise NoGroup, with some words ``behind`` it, if there is none."""
    group = None if stream is None else stream.groups.get(name)
    if group is None:
        raise NoGroup(f"No such key '{quoted(key)}' or consumer group '{quoted(name)}'{behind}")
    return group


def named_group(stream: Stream, key: bytes, name: bytes) -> Group:
    """Return a group of a stream that is there. Raise NoGroup."""
    group = stream.groups.get(name)
    if group is None:
        raise NoGroup(f"No such consumer group '{quoted(name)}' for key name '{quoted(key)}'")
    return group


def seen(ctx: Context, key: bytes, stream: Stream, group: Group, name: bytes) -> Consumer:
    """Return the consumer who asks for something now; one who is new is added."""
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


def noted(ctx: Context, stream: Stream, cost_before: int, changes: int = 1) -> None:
    """Account for a stream of ``opened`` whose groups have changed."""
    ctx.db.changes += changes
    ctx.db.resized(cost_before, stream.cost)
