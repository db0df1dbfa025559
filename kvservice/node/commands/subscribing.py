"""SUBSCRIBE and its kind, and MONITOR: what a connection hears without asking.

PUBLISH and PUBSUB are commands on data (commands/pubsub).


Reference: the Redis command pages of the pubsub group, and of MONITOR.
"""

from __future__ import annotations

from dataclasses import replace
from typing import Final

from kvservice.commands.base.containers import server_row
from kvservice.errors import RequestError
from kvservice.node.ports import ServerCall, ServerHandler
from kvservice.protocol.reply import OK, Pending, Reply
from kvservice.protocol.table import NO_KEYS, Args, CommandSpec, KeySpec
from kvservice.state_machine.tables.subscriptions import CHANNEL, PATTERN, SHARD


def _joining(kind: bytes) -> ServerHandler:
    def subscribe(call: ServerCall, args: Args) -> Reply | Pending:
        _check_feeds(call, args)
        return call.service.subscribe(call.session, kind, args[1:])

    return subscribe


def _leaving(kind: bytes) -> ServerHandler:
    def unsubscribe(call: ServerCall, args: Args) -> Reply | Pending:
        return call.service.unsubscribe(call.session, kind, args[1:])

    return unsubscribe


def monitor(call: ServerCall, args: Args) -> Reply:
    """Show this connection what other clients of the node do."""
    _check_feeds(call, args)
    call.service.monitor(call.session)
    return OK


def _check_feeds(call: ServerCall, args: Args) -> None:
    if not call.session.may_subscribe:
        name = args[0].decode("utf-8", "surrogateescape").lower()
        raise RequestError(f"'{name}' needs a connection on which messages can come at any time: use RESP")


def _no_keys(_args: Args) -> Args:
    return ()


def _row(name: str, run: ServerHandler, arity: int, since: str, summary: str, keys: KeySpec = NO_KEYS) -> CommandSpec:
    spec = server_row(
        name, run, arity, "pubsub noscript loading stale", "pubsub", since, summary,
        group="pubsub", complexity="O(N) where N is the number of names",
    )  # fmt: skip
    return replace(spec, keys=keys, find_keys=_no_keys if keys.first else None)


_SHARDS: Final = KeySpec(1, -1, 1)
"""Redis names channels of shards where others have keys, for clients that look for the shard."""

ROWS: Final = [
    _row("subscribe", _joining(CHANNEL), -2, "2.0.0", "Hears what is published to channels."),
    _row("psubscribe", _joining(PATTERN), -2, "2.0.0", "Hears what is published to channels that match patterns."),
    _row("ssubscribe", _joining(SHARD), -2, "7.0.0", "Hears what is published to channels of shards.", _SHARDS),
    _row("unsubscribe", _leaving(CHANNEL), -1, "2.0.0", "Hears channels no more."),
    _row("punsubscribe", _leaving(PATTERN), -1, "2.0.0", "Hears channels that match patterns no more."),
    _row("sunsubscribe", _leaving(SHARD), -1, "7.0.0", "Hears channels of shards no more.", _SHARDS),
    server_row("monitor", monitor, 1, "admin noscript loading stale", "", "1.0.0", "Shows what other clients do."),
]
