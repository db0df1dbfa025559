"""When the cluster begins to use what a newer version can read (replication/feature_level).

The leader raises the feature level by an entry, once every other member, voter or learner, has said in its greeting
that it can read more. What a member said counts until it says something else, also while it is away.

A node that starts waits before it serves (``settle``), so that the first command of a client finds the newest level:

A. the only member raises it by itself;
B. the members of a new cluster, or of one whose last member was just renewed, wait for their leader to do so;
C. who hears of a member that cannot read it has nothing to wait for, nor who hears that the cluster has it;
D. who hears of nobody waits for SETTLE_SECONDS.

Guarantees: the level never falls. An entry that only some members could read is never proposed.
Leaves to the caller: looking whenever somebody greeted, leads, or has become a member.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from kvservice.commands.internal.feature_level import raising
from kvservice.dispatch.service import Service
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
    """The feature level, as one node looks after it."""

    def __init__(self, service: Service, said_by: Callable[[str], int], own: int = NEWEST_LEVEL) -> None:
        # said_by: the level that another member last said it can read; 0 if it has said nothing since this node began.
        # own: what this node can read.
        self._service = service
        self._said_by = said_by
        self._own = own
        self._is_asked = False
        self._seen = OLDEST_LEVEL

    def look(self, node: Node) -> None:
        """Raise the level, if this node leads and every member can read more than the cluster uses."""
        reached = self._service.machine.tables.level
        if reached != self._seen:
            self._seen = reached
            log.info(Event.FEATURE_LEVEL_REACHED, feature_level=reached)
        readable = min([self._own, *map(self._said_by, node.raft.peers)])
        if node.is_leader and not self._is_asked and readable > reached:
            self._is_asked = True
            self._service.ask(0, [raising(readable)], self._answered)

    def _answered(self, _replies: list[Reply]) -> None:
        # Refused, it is tried again at the next look.
        self._is_asked = False

    async def settle(self, node: Node, scheduler: Scheduler = EVENT_LOOP) -> None:
        """Wait until the level is the newest, if that is to be expected; see above."""
        until = scheduler.now() + SETTLE_SECONDS
        self.look(node)
        while self._service.machine.level < self._own and not node.is_stopped:
            levels = list(map(self._said_by, node.raft.peers))
            if levels and (scheduler.now() >= until or any(0 < level < self._own for level in levels)):
                return
            await scheduler.sleep(POLL_SECONDS)
        self.look(node)
