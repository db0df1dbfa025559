"""Raises the cluster's feature level once all members support a newer one (replication/feature_level).

The leader raises the level with a log entry, once every other member, voter or learner, has announced support in its
greeting. A member's announcement stays valid until its next one, even while the member is down. The leader keeps the
cluster's number of databases at the fewest that a member has, in the same way.

It raises the level to OLDEST_SERVING_LEVEL without waiting for anybody, because an older member is refused anyway
(replication/peer_greeting). So a majority can serve, and remove a dead member, whatever release wrote its directories.

A member with ``feature_level_max`` counts as supporting no more than that, so one such member holds an upgrade, whoever
leads. The greeting has it in a field of its own, because the member can still read a cluster that is already higher.

A starting node waits before it serves (``settle``), so that a client's first command already finds the newest level:

A. A sole member raises the level itself.
B. Members of a new cluster, or of one whose last member was just upgraded, wait for the leader to raise it.
C. A node stops waiting when it learns that a member does not support the level, or that the cluster has reached it.
D. A node that hears from no peer waits for SETTLE_SECONDS.

If the cluster is still below OLDEST_SERVING_LEVEL then, the node goes on waiting (``await_serving_level``). It votes
and applies entries meanwhile.

Guarantees: the level never falls. An entry that an accepted member could not read is never proposed.
Leaves to the caller: calling ``check`` after a greeting, a leader change or a membership change.
"""

from __future__ import annotations

from collections.abc import Callable, Collection
from typing import Final

from kvservice.commands.internal.feature_level import DATABASES, raising
from kvservice.dispatch.internal_client import InternalClient
from kvservice.observability.logs import Event, Log
from kvservice.protocol.reply import Reply
from kvservice.protocol.table import Args
from kvservice.settings.config import Config
from kvservice.snapshots.scheduler import EVENT_LOOP, Scheduler
from kvservice.state_machine.machine import Machine
from kvservice.state_machine.tables.databases import DatabaseCount
from replication.feature_level import NEWEST_LEVEL, OLDEST_LEVEL, OLDEST_SERVING_LEVEL
from replication.node import Node

SETTLE_SECONDS: Final = 5.0
"""Several elections."""
POLL_SECONDS: Final = 0.001
SLOW_POLL_SECONDS: Final = 0.05
"""For a wait that may last until an operator acts."""

log = Log("cluster")


def allowed_level(supported: int, level_max: int) -> int:
    """Return the level to which a member lets its cluster rise, given its ``feature_level_max``."""
    return min(supported, level_max or supported)


class Levels:
    """Watches the feature level on one node, and raises it if the node is the leader."""

    def __init__(
        self,
        config: Config,
        machine: Machine,
        client: InternalClient,
        announced_by: Callable[[str], int],
        databases_of: Callable[[str], int],
        own: int = NEWEST_LEVEL,
    ) -> None:
        # announced_by, databases_of: the allowed level and the databases that a peer last announced; 0 if it has not
        # greeted since this node started. own: the newest level that this node supports.
        self._machine = machine
        self._client = client
        self._announced_by = announced_by
        self._databases_of = databases_of
        self._count = machine.tables.of(DatabaseCount)
        self._own = allowed_level(own, config.feature_level_max)
        self._is_asked = False
        self._seen = OLDEST_LEVEL
        self.is_held = False
        """Whether this node proposes no change, so that the old version can take over if its start is refused."""

    @property
    def may_serve(self) -> bool:
        """Whether the cluster has reached the level from which this version serves data commands."""
        return self._machine.level >= OLDEST_SERVING_LEVEL

    def check(self, node: Node) -> None:
        """On the leader, raise the level and change the number of databases as far as all members allow."""
        reached = self._machine.tables.level
        if reached != self._seen:
            self._seen = reached
            log.info(Event.FEATURE_LEVEL_REACHED, feature_level=reached)
        if node.is_leader and not (self._is_asked or self.is_held) and (commands := self._changes(node.raft.peers)):
            self._is_asked = True
            self._client.ask(0, commands, self._answered)

    def _changes(self, peers: Collection[str]) -> list[Args]:
        """Return the commands that bring the level and the number of databases up to date."""
        machine = self._machine
        readable = max(OLDEST_SERVING_LEVEL, min([self._own, *map(self._announced_by, peers)]))
        commands = [raising(readable)] if readable > machine.tables.level else []
        # A member that has not greeted may have just as many as the cluster uses now.
        counts = [self._databases_of(peer) or machine.context.database_count for peer in peers]
        if (fewest := min([len(machine.databases), *counts])) != self._count.value:
            commands.append([DATABASES, b"%d" % fewest])
        return commands

    def _answered(self, _replies: list[Reply]) -> None:
        # If the entry was refused, the next check proposes it again.
        self._is_asked = False

    async def settle(self, node: Node, scheduler: Scheduler = EVENT_LOOP) -> None:
        """Wait for the newest level, if it can be expected; see the module header."""
        until = scheduler.now() + SETTLE_SECONDS
        while self._machine.level < self._own and not node.is_stopped:
            self.check(node)
            levels = list(map(self._announced_by, node.raft.peers))
            is_final = self.may_serve and any(0 < level < self._own for level in levels)
            if is_final or (levels and scheduler.now() >= until):
                return
            await scheduler.sleep(POLL_SECONDS)
        # The first command of a sole member must already find the databases that it was started with.
        while not node.raft.peers and not node.is_stopped and self._changes(()) and scheduler.now() < until:
            self.check(node)
            await scheduler.sleep(POLL_SECONDS)
        self.check(node)

    async def await_serving_level(
        self, node: Node, meanwhile: Callable[[], None], scheduler: Scheduler = EVENT_LOOP
    ) -> None:
        """Wait until ``may_serve`` or until the node stops, and call ``meanwhile`` between entries."""
        remind_s = scheduler.now()
        while not (self.may_serve or node.is_stopped):
            if scheduler.now() >= remind_s:
                remind_s = scheduler.now() + SETTLE_SECONDS
                log.warning(Event.FEATURE_LEVEL_AWAITED, text=self._reason_to_wait(node))
            self.check(node)
            self._machine.between_entries(meanwhile)
            await scheduler.sleep(SLOW_POLL_SECONDS)

    def _reason_to_wait(self, node: Node) -> str:
        level = self._machine.level
        text = f"the cluster is at feature level {level}, and this version serves from level {OLDEST_SERVING_LEVEL} on"
        silent = ", ".join(peer for peer in node.raft.peers if not self._announced_by(peer)) or "none"
        if node.leader_id is None or node.is_leader:
            return f"{text}. Start a majority of the members with this version. Down or refused: {silent}"
        return (
            f"{text}. The leader {node.leader_id} waits for all members: upgrade it, or upgrade or remove those that "
            f"are down or refused: {silent}"
        )
