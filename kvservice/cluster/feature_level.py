"""Raises the cluster's feature level once all members support a newer one (replication/feature_level).

The leader raises the level with a log entry, once every other member, voter or learner, has announced support in its
greeting. A member's announcement stays valid until its next one, even while the member is down.

A starting node waits before it serves (``settle``), so that a client's first command already finds the newest level:

A. A sole member raises the level itself.
B. Members of a new cluster, or of one whose last member was just upgraded, wait for the leader to raise it.
C. A node stops waiting when it learns that a member does not support the level, or that the cluster has reached it.
D. A node that hears from no peer waits for SETTLE_SECONDS.

Guarantees: the level never falls. An entry that only some members could read is never proposed.
Leaves to the caller: calling ``check`` after a greeting, a leader change or a membership change.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from kvservice.commands.internal.feature_level import raising
from kvservice.dispatch.replica import Replica
from kvservice.observability.logs import Event, Log
from kvservice.protocol.reply import Reply
from kvservice.snapshots.scheduler import EVENT_LOOP, Scheduler
from replication.feature_level import NEWEST_LEVEL, OLDEST_LEVEL
from replication.node import Node

SETTLE_SECONDS: Final = 5.0
"""Several elections."""
POLL_SECONDS: Final = 0.001

log = Log("cluster")


class Levels:
    """Watches the feature level on one node, and raises it if the node is the leader."""

    def __init__(self, replica: Replica, announced_by: Callable[[str], int], own: int = NEWEST_LEVEL) -> None:
        # announced_by: the level that a peer last announced; 0 if it has not greeted since this node started. own: the
        # newest level that this node supports.
        self._replica = replica
        self._announced_by = announced_by
        self._own = own
        self._is_asked = False
        self._seen = OLDEST_LEVEL

    def check(self, node: Node) -> None:
        """Raise the level, if this node is the leader and every member supports a higher one."""
        reached = self._replica.machine.tables.level
        if reached != self._seen:
            self._seen = reached
            log.info(Event.FEATURE_LEVEL_REACHED, feature_level=reached)
        readable = min([self._own, *map(self._announced_by, node.raft.peers)])
        if node.is_leader and not self._is_asked and readable > reached:
            self._is_asked = True
            self._replica.client.ask(0, [raising(readable)], self._answered)

    def _answered(self, _replies: list[Reply]) -> None:
        # If the entry was refused, the next check proposes it again.
        self._is_asked = False

    async def settle(self, node: Node, scheduler: Scheduler = EVENT_LOOP) -> None:
        """Wait for the newest level, if it can be expected; see the module header."""
        until = scheduler.now() + SETTLE_SECONDS
        self.check(node)
        while self._replica.machine.level < self._own and not node.is_stopped:
            levels = list(map(self._announced_by, node.raft.peers))
            if levels and (scheduler.now() >= until or any(0 < level < self._own for level in levels)):
                return
            await scheduler.sleep(POLL_SECONDS)
        self.check(node)
