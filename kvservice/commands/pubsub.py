# cython: nonecheck=True
"""PUBLISH, PUBSUB, and the replicated counts of subscribers.

PUBLISH goes through the log like a write. So the subscribers of all nodes receive all messages in the same order, and
never before the writes that preceded them, including those of the same transaction or script.

Internal commands, which only nodes put into the log::

    REDAN.HEAR <node incarnation> <number> <name> <count> …   how many of its clients now subscribe to each name
    REDAN.HEAR.NOT <node incarnation> …                       the node is gone, and so are its subscribers

Guarantees: the reply of PUBLISH is the number of subscriptions in the whole cluster that the message reaches.
Leaves to the caller: delivering to this node's own subscribers (``Context.publish``, dispatch/clients/pubsub).
Reference: the Redis command pages of the pubsub group.
"""

from __future__ import annotations

from typing import Final

from kvservice.commands.base.declare import CommandGroup
from kvservice.errors import RequestError
from kvservice.protocol.glob import matcher
from kvservice.protocol.reply import OK, Reply
from kvservice.protocol.table import ONE_KEY, Args, no_keys
from kvservice.state_machine.context import Context
from kvservice.state_machine.tables.subscriptions import CHANNEL, SHARD, Subscriptions

HEAR: Final = b"REDAN.HEAR"
HEAR_NOT: Final = b"REDAN.HEAR.NOT"
HELP_LINES: Final = """
CHANNELS [<pattern>]
    Return the channels that have subscribers, or those of them that match a pattern.
NUMPAT
    Return how many patterns have subscribers.
NUMSUB [<channel> ...]
    Return how many clients subscribe to each channel; patterns do not count.
SHARDCHANNELS [<pattern>]
    Return the channels of shards that have subscribers, or those of them that match a pattern.
SHARDNUMSUB [<shardchannel> ...]
    Return how many clients subscribe to each channel of a shard.
"""
_OF_CHANNELS: Final = "O(N) where N is the number of channels"

command = CommandGroup("pubsub")


@command(
    "publish channel message", "pubsub loading stale fast", since="2.0.0",
    complexity="O(N+M) where N is the number of subscribers and M the number of patterns", access="write",
    channels=slice(1, 2), changes=no_keys,
)  # fmt: skip
def publish(ctx: Context, args: Args) -> Reply:
    """Publishes a message to a channel."""
    table, channel = ctx.tables.of(Subscriptions), args[1]
    ctx.publish(CHANNEL, channel, args[2])
    if ctx.on_published is not None:
        ctx.on_published(channel, args[2])
    count = table.totals.get(CHANNEL + channel, 0)
    if not table.patterns.is_empty:
        for _pattern, clients in table.patterns.matching_cached(channel):
            count += clients
    return count


@command(
    "spublish shardchannel message", "pubsub loading stale fast", keys="not_key", since="7.0.0",
    positions=ONE_KEY, complexity="O(N+M) where N is the number of subscribers and M the number of patterns",
    find_keys=no_keys, slot_keys=lambda args: args[1:2], access="write", channels=slice(1, 2), changes=no_keys,
)  # fmt: skip
def spublish(ctx: Context, args: Args) -> Reply:
    """Publishes a message to a shard channel."""
    ctx.publish(SHARD, args[1], args[2])
    return ctx.tables.of(Subscriptions).totals.get(SHARD + args[1], 0)


command.container("pubsub", "Commands that describe channels and their subscribers.", HELP_LINES, since="2.8.0")


def _channels(ctx: Context, args: Args, kind: bytes) -> Reply:
    if len(args) > 3:
        raise RequestError(
            f"unknown subcommand or wrong number of arguments for '{args[1].decode('utf-8', 'surrogateescape')}'. "
            "Try PUBSUB HELP."
        )
    names = [name[1:] for name in ctx.tables.of(Subscriptions).totals if name.startswith(kind)]
    return [*names] if len(args) == 2 else [*filter(matcher(args[2]), names)]


@command(
    "pubsub|channels [pattern:pattern]", "pubsub loading stale", since="2.8.0", complexity=_OF_CHANNELS,
    access="readonly",
)  # fmt: skip
def channels(ctx: Context, args: Args) -> Reply:
    """Lists channels that have subscribers."""
    return _channels(ctx, args, CHANNEL)


@command("pubsub|numpat", "pubsub loading stale", since="2.8.0", access="readonly")
def numpat(ctx: Context, _args: Args) -> Reply:
    """Counts patterns that have subscribers."""
    return len(ctx.tables.of(Subscriptions).patterns)


def _counts(ctx: Context, args: Args, kind: bytes) -> Reply:
    totals = ctx.tables.of(Subscriptions).totals
    return [part for name in args[2:] for part in (name, totals.get(kind + name, 0))]


@command(
    "pubsub|numsub [channel+]", "pubsub loading stale", since="2.8.0", complexity=_OF_CHANNELS,
    access="readonly",
)  # fmt: skip
def numsub(ctx: Context, args: Args) -> Reply:
    """Counts the subscribers of channels."""
    return _counts(ctx, args, CHANNEL)


@command(
    "pubsub|shardchannels [pattern:pattern]", "pubsub loading stale", since="7.0.0", complexity=_OF_CHANNELS,
    access="readonly",
)  # fmt: skip
def shard_channels(ctx: Context, args: Args) -> Reply:
    """Lists shard channels that have subscribers."""
    return _channels(ctx, args, SHARD)


@command(
    "pubsub|shardnumsub [shardchannel+]", "pubsub loading stale", since="7.0.0", complexity=_OF_CHANNELS,
    access="readonly",
)  # fmt: skip
def shard_numsub(ctx: Context, args: Args) -> Reply:
    """Counts subscribers of shard channels."""
    return _counts(ctx, args, SHARD)


@command.internal(HEAR, -3, "write", changes=no_keys)
def apply_report(ctx: Context, args: Args) -> Reply:
    """Take over how many clients of a node subscribe to some names now."""
    ctx.tables.of(Subscriptions).apply_report(args[1], int(args[2]), args[3::2], list(map(int, args[4::2])))
    return OK


@command.internal(HEAR_NOT, -2, "write", changes=no_keys)
def hear_not(ctx: Context, args: Args) -> Reply:
    """Forget the clients of nodes that are gone."""
    for life in args[1:]:
        ctx.tables.of(Subscriptions).forget(life)
    return OK
