"""SUBSCRIBE and its relatives, and MONITOR: the commands after which a connection receives pushed messages.

PUBLISH and PUBSUB are data commands (commands/pubsub).

Reference: the Redis command pages of the pubsub group, and of MONITOR.
"""

from __future__ import annotations

from functools import partial
from typing import Final

from kvservice.commands.base.declare import CommandGroup
from kvservice.errors import CrossSlot, Moved, NotWithShards, RedanError, RequestError
from kvservice.keyspace.slots import slot_of
from kvservice.node.cluster_layout import redirection
from kvservice.node.ports import ServerCall, ServerHandler
from kvservice.protocol.reply import OK, ErrorReply, Pending, Reply, Several
from kvservice.protocol.session import Routing
from kvservice.protocol.table import ALL_KEYS, Args, Plane
from kvservice.state_machine.tables.shards import ShardTable
from kvservice.state_machine.tables.subscriptions import CHANNEL, PATTERN, SHARD

POLL_SECONDS: Final = 0.01
"""How often SSUBSCRIBE checks whether its slot has arrived."""

command = CommandGroup("pubsub", plane=Plane.SERVER)


def _joining(kind: bytes) -> ServerHandler:
    def subscribe(call: ServerCall, args: Args) -> Reply | Pending:
        _check_feeds(call, args)
        return call.service.subscribe(call.session, kind, args[1:])

    return subscribe


def _join_shard_channels(call: ServerCall, args: Args) -> Reply | Pending:
    """With shards, only the owner of a channel's slot has its messages, and a subscription cannot be relayed."""
    _check_feeds(call, args)
    if call.node.shard_map.plan is None:
        return call.service.subscribe(call.session, SHARD, args[1:])
    slot = slot_of(args[1])
    if any(slot_of(name) != slot for name in args[2:]):
        raise CrossSlot
    pending = Pending()
    _join_when_owned(call, args[1:], slot, pending, call.node.config.leader_wait_ms / 1000)
    return pending


def _join_when_owned(call: ServerCall, names: Args, slot: int, pending: Pending, left_s: float) -> None:
    """Subscribe, or name the owner. Like any command, this waits for a slot that is on its way to this shard."""
    node, session = call.node, call.session
    if session.is_closed:
        return
    if node.machine.context.tables.of(ShardTable).owns(slot):
        call.service.subscribe(session, SHARD, names).then(pending.resolve)
    elif left_s > 0 and node.shard_map.owner_of(slot) == node.shard_map.number:
        call.service.after(POLL_SECONDS, partial(_join_when_owned, call, names, slot, pending, left_s - POLL_SECONDS))
    else:
        pending.resolve(
            ErrorReply(Moved(str(slot)) if session.routing is Routing.REDIRECTED else _not_relayed(call, slot))
        )


def _not_relayed(call: ServerCall, slot: int) -> RedanError:
    error = redirection(call.node, call.session, slot)
    if not isinstance(error, Moved):
        return error
    return NotWithShards(
        f"SSUBSCRIBE is not relayed, and slot {slot} is on another shard; send it to {error.text.split()[1]}, or use a "
        "cluster client or SUBSCRIBE"
    )


def _leaving(kind: bytes) -> ServerHandler:
    def unsubscribe(call: ServerCall, args: Args) -> Reply | Pending:
        return call.service.unsubscribe(call.session, kind, args[1:])

    return unsubscribe


command.add(
    _joining(CHANNEL), "subscribe channel+", "pubsub noscript loading stale", since="2.0.0",
    complexity="O(N) where N is the number of names", while_subscribed=True, channels=slice(1, None),
    needs_connection=True, summary="Subscribes to channels.",
)  # fmt: skip
command.add(
    _joining(PATTERN), "psubscribe pattern(pattern:pattern)+", "pubsub noscript loading stale", since="2.0.0",
    complexity="O(N) where N is the number of names", while_subscribed=True, channels=slice(1, None),
    has_channel_patterns=True, needs_connection=True,
    summary="Subscribes to the channels that match patterns.",
)  # fmt: skip


def _no_keys(_args: Args) -> Args:
    return ()


command.add(
    _join_shard_channels, "ssubscribe shardchannel+", "pubsub noscript loading stale", keys="not_key", since="7.0.0",
    positions=ALL_KEYS, complexity="O(N) where N is the number of names", find_keys=_no_keys, while_subscribed=True,
    channels=slice(1, None), needs_connection=True, summary="Subscribes to shard channels.",
)  # fmt: skip
command.add(
    _leaving(CHANNEL), "unsubscribe [channel+]", "pubsub noscript loading stale", since="2.0.0",
    complexity="O(N) where N is the number of names", while_subscribed=True, needs_connection=True,
    summary="Unsubscribes from channels.",
)  # fmt: skip
command.add(
    _leaving(PATTERN), "punsubscribe [pattern:pattern+]", "pubsub noscript loading stale", since="2.0.0",
    complexity="O(N) where N is the number of names", while_subscribed=True, needs_connection=True,
    summary="Unsubscribes from patterns.",
)  # fmt: skip
command.add(
    _leaving(SHARD), "sunsubscribe [shardchannel+]", "pubsub noscript loading stale", keys="not_key", since="7.0.0",
    positions=ALL_KEYS, complexity="O(N) where N is the number of names", find_keys=_no_keys, while_subscribed=True,
    needs_connection=True, summary="Unsubscribes from shard channels.",
)  # fmt: skip


@command("monitor", "admin noscript loading stale", since="1.0.0", group="server", needs_connection=True)
def monitor(call: ServerCall, args: Args) -> Reply:
    """Streams every command that the node receives."""
    _check_feeds(call, args)
    if call.session.transaction is not None:
        raise RequestError("MONITOR isn't allowed for DENY BLOCKING client")
    if call.session.is_monitor:
        # Redis ignores the command, and sends no reply.
        return Several()
    call.service.monitor(call.session)
    return OK


def _check_feeds(call: ServerCall, args: Args) -> None:
    if not call.session.may_subscribe:
        name = args[0].decode("utf-8", "surrogateescape").lower()
        raise RequestError(f"'{name}' needs a Redis connection, because its messages can arrive at any time")
