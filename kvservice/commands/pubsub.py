"""Messages to channels, and who hears them.

PUBLISH is in the log as writes are. So every node's subscribers hear every publisher in one order, and never a message
before the writes that came first, also those of its transaction or script.

In the log, from nodes alone::

    REDAN.HEAR <start of a node> <number> <name> <count> …   so many of its clients subscribe to each name now
    REDAN.HEAR.NOT <start of a node> …                       it is gone, and its clients are

Guarantees: the reply of PUBLISH is the number of subscriptions of the whole cluster that the message reaches.
Leaves to the caller: telling this node's own subscribers (``Context.publish``, dispatch/clients/pubsub).
Reference: the Redis command pages of the pubsub group.
"""

from __future__ import annotations

from dataclasses import replace
from typing import Final

from kvservice.commands.base.containers import container, server_row
from kvservice.commands.base.glob import matcher
from kvservice.errors import RequestError
from kvservice.protocol.reply import OK, Reply
from kvservice.protocol.table import NO_KEYS, ONE_KEY, Args, CommandSpec, Handler, KeySpec, Plane, flags
from kvservice.state_machine.context import Context
from kvservice.state_machine.tables.subscriptions import CHANNEL, SHARD, Subscriptions

HEAR: Final = b"REDAN.HEAR"
HEAR_NOT: Final = b"REDAN.HEAR.NOT"
LEVEL: Final = 2


def publish(ctx: Context, args: Args) -> Reply:
    """Send a message to a channel; answer how many subscriptions it reaches."""
    table, channel = ctx.tables.of(Subscriptions), args[1]
    ctx.publish(CHANNEL, channel, args[2])
    count = table.totals.get(CHANNEL + channel, 0)
    return count + sum([clients for pattern, clients in table.patterns.items() if matcher(pattern)(channel)])


def spublish(ctx: Context, args: Args) -> Reply:
    """Send a message to a channel of a shard; answer how many subscriptions it reaches."""
    ctx.publish(SHARD, args[1], args[2])
    return ctx.tables.of(Subscriptions).totals.get(SHARD + args[1], 0)


def _channels(ctx: Context, args: Args, kind: bytes) -> Reply:
    if len(args) > 3:
        raise RequestError(
            f"unknown subcommand or wrong number of arguments for '{args[1].decode('utf-8', 'surrogateescape')}'. "
            "Try PUBSUB HELP."
        )
    names = [name[1:] for name in ctx.tables.of(Subscriptions).totals if name.startswith(kind)]
    return [name for name in names if len(args) == 2 or matcher(args[2])(name)]


def channels(ctx: Context, args: Args) -> Reply:
    """Answer the channels that have subscribers, or those of them that match a pattern."""
    return _channels(ctx, args, CHANNEL)


def shard_channels(ctx: Context, args: Args) -> Reply:
    """Answer the channels of shards that have subscribers, or those of them that match a pattern."""
    return _channels(ctx, args, SHARD)


def _counts(ctx: Context, args: Args, kind: bytes) -> Reply:
    totals = ctx.tables.of(Subscriptions).totals
    return [part for name in args[2:] for part in (name, totals.get(kind + name, 0))]


def numsub(ctx: Context, args: Args) -> Reply:
    """Answer how many clients subscribe to each of some channels; patterns do not count."""
    return _counts(ctx, args, CHANNEL)


def shard_numsub(ctx: Context, args: Args) -> Reply:
    """Answer how many clients subscribe to each of some channels of shards."""
    return _counts(ctx, args, SHARD)


def numpat(ctx: Context, _args: Args) -> Reply:
    """Answer how many patterns have subscribers."""
    return len(ctx.tables.of(Subscriptions).patterns)


def hear(ctx: Context, args: Args) -> Reply:
    """Take over how many clients of a node subscribe to some names now."""
    ctx.tables.of(Subscriptions).hear(args[1], int(args[2]), args[3::2], list(map(int, args[4::2])))
    return OK


def hear_not(ctx: Context, args: Args) -> Reply:
    """Forget the clients of nodes that are gone."""
    for life in args[1:]:
        ctx.tables.of(Subscriptions).forget(life)
    return OK


def _no_keys(_args: Args) -> Args:
    return ()


def _publishing(name: str, run: Handler, since: str, summary: str, keys: KeySpec) -> CommandSpec:
    spec = server_row(
        name, run, 3, "pubsub loading stale fast", "pubsub", since, summary,
        group="pubsub", plane=Plane.DATA, level=LEVEL,
        complexity="O(N+M) where N is the number of subscribers and M the number of patterns",
    )  # fmt: skip
    # Redis names a shard's channel where others have a key, for clients that look for the shard.
    return replace(spec, access="write", keys=keys, find_keys=_no_keys if keys.first else None, quick=False)


def _subcommand(name: str, run: Handler, arity: int, since: str, summary: str, complexity: str) -> CommandSpec:
    spec = server_row(
        f"pubsub|{name}", run, arity, "pubsub loading stale", "pubsub", since, summary,
        group="pubsub", complexity=complexity, plane=Plane.DATA, level=LEVEL,
    )  # fmt: skip
    return replace(spec, access="readonly")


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

_CONTAINER: Final = container(
    "pubsub",
    [
        _subcommand("channels", channels, -2, "2.8.0", "Lists channels that have subscribers.", _OF_CHANNELS),
        _subcommand("numpat", numpat, 2, "2.8.0", "Counts patterns that have subscribers.", "O(1)"),
        _subcommand("numsub", numsub, -2, "2.8.0", "Counts the subscribers of channels.", _OF_CHANNELS),
        _subcommand(
            "shardchannels", shard_channels, -2, "7.0.0", "Lists shard channels that have subscribers.", _OF_CHANNELS
        ),
        _subcommand("shardnumsub", shard_numsub, -2, "7.0.0", "Counts subscribers of shard channels.", _OF_CHANNELS),
    ],
    "2.8.0",
    "Tells about channels and their subscribers.",
    help_lines=HELP_LINES,
    group="pubsub",
)

ROWS: Final = [
    _publishing("publish", publish, "2.0.0", "Sends a message to a channel.", NO_KEYS),
    _publishing("spublish", spublish, "7.0.0", "Sends a message to a channel of a shard.", ONE_KEY),
    replace(_CONTAINER, plane=Plane.DATA),
]
INTERNAL: Final = [
    CommandSpec("redan.hear", hear, -3, flags("write"), level=LEVEL, quick=False),
    CommandSpec("redan.hear.not", hear_not, -2, flags("write"), level=LEVEL),
]
