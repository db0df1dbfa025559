"""Keeps keyspace notifications off the plain port of a cluster with shards, where a node has only those of its own.

Guarantees: a subscription that names them is refused, and so is a wider pattern while it can match a published one. A
client that subscribed before the cluster was prepared, or before they were turned on, gets the error and is closed.
Leaves to the caller: asking ``refusal_of_subscription`` for each subscription of a relayed session.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from kvservice.dispatch.status import Timers
from kvservice.errors import NotWithShards
from kvservice.node.this_node import ThisNode
from kvservice.protocol.encoding import encode_resp2
from kvservice.protocol.glob import may_match_after
from kvservice.protocol.reply import ErrorReply
from kvservice.protocol.session import Routing, Session
from kvservice.state_machine.machine import Machine
from kvservice.state_machine.tables.shards import ShardTable
from kvservice.state_machine.tables.subscriptions import PATTERN, SHARD

EVENTS: Final = (b"__keyspace", b"__keyevent", b"__key*", b"__key?")
"""How the channels of keyspace notifications, and the usual patterns for them, begin."""
NAMED: Final = (
    "with shards, keyspace notifications cover only one of them; connect to the cluster port of each shard "
    "(cluster_addr) instead"
)
MATCHED: Final = (
    "with shards, keyspace notifications cover only one of them, and the pattern can match their channels; begin it "
    "with the prefix of your channels, or connect to the cluster port of each shard (cluster_addr)"
)


def refusal_of_subscription(
    machine: Machine, session: Session, names: Iterable[bytes], *, are_patterns: bool
) -> NotWithShards | None:
    """Return why a relayed session may not be subscribed to some channels or patterns, or None."""
    # Sentinel clients subscribe to `*` for the messages of a Sentinel, which has no keys.
    starts = machine.notifications.table.channel_starts if are_patterns and not session.is_sentinel else []
    for name in names:
        if name.startswith(EVENTS):
            return NotWithShards(NAMED)
        if any(may_match_after(name, start) for start in starts):
            return NotWithShards(MATCHED)
    return None


class EarlierSubscribers:
    """Ends the subscriptions that were accepted, and would be refused now."""

    def __init__(self, machine: Machine, node: ThisNode, timers: Timers) -> None:
        self._machine = machine
        self._node = node
        self._timers = timers
        self._checked: list[bytes] | None = None
        """The starts of the published channels at the last check; None without shards."""
        machine.tables.of(ShardTable).on_change.append(self._changed)
        machine.notifications.table.on_letters.append(self._changed)

    def _changed(self) -> None:
        starts = None if self._machine.shards.owned is None else self._machine.notifications.table.channel_starts
        if starts != self._checked:
            self._checked = starts
            # Not at once, because an entry is being applied.
            self._timers.soon(self._close_refused)

    def _close_refused(self) -> None:
        for session in self._node.clients() if self._checked is not None else ():
            if session.routing is Routing.RELAYED and (error := self._refusal_of(session)) is not None:
                session.push(encode_resp2([ErrorReply(error)]))
                session.close()

    def _refusal_of(self, session: Session) -> NotWithShards | None:
        refusals = (
            refusal_of_subscription(self._machine, session, [name[1:]], are_patterns=name.startswith(PATTERN))
            for name in session.subscribed_names
            if not name.startswith(SHARD)
        )
        return next(filter(None, refusals), None)
