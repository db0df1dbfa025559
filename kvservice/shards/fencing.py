"""Stops a shard that comes back after `redan ctl shard adopt` has put another one in its place.

Every other shard answers its greeting with the newer plan. A node that gets it stops serving at once. The leader also
writes it into the log, so all members know it from then on, even after a restart with no other shard in reach.

Guarantees: a node that starts serves only after it has tried each other shard once. Only a plan that is newer than this
shard's own can stop it.
Leaves to the operator: a replaced shard that reaches no other one keeps serving, because serving needs no other shard.
"""

from __future__ import annotations

from typing import Final

from kvservice.commands.internal.shard_copies import ADOPT
from kvservice.dispatch.replica import Replica
from kvservice.observability.logs import Event, Log
from kvservice.protocol.reply import Reply
from kvservice.shards.link import Link
from kvservice.state_machine.shard_plan import Plan

START_TICKS_MAX: Final = 50
"""Longer than an attempt to reach a silent shard."""

log = Log("shards")


class Fencing:
    """What one node knows about a replacement of its shard."""

    def __init__(self, replica: Replica) -> None:
        self._replica = replica
        self._map = replica.this_node.shard_map
        self._number = replica.config.shard
        self._newer: Plan | None = None
        """The newest plan that another shard has shown, and that names another cluster in the place of this one."""
        self._untried: set[int] = set()
        self._ticks = 0
        self._is_writing = False

    def start(self) -> None:
        """Note the shards that have to be tried before this node serves."""
        shards = () if self._map.plan is None else self._map.plan.shards
        self._untried = {shard.number for shard in shards if shard.may_own and shard.number != self._number}

    def is_waiting(self) -> bool:
        """Return whether a shard has yet to accept or refuse this node's first link, or to fail to answer."""
        self._untried = {it for it in self._untried if not (self._map.is_reachable(it) or it in self._map.problems)}
        return bool(self._untried) and self._ticks < START_TICKS_MAX

    @property
    def is_replaced(self) -> bool:
        """Whether another shard has shown a plan without this one, which this node has not applied yet."""
        return self._newer is not None and self._map.plan is not None and self._map.plan.version < self._newer.version

    def shown(self, link: Link, payload: bytes) -> None:
        """Take the plan with which a dialed shard has refused this one."""
        plan, known = Plan.decode(payload), self._newer if self.is_replaced else self._map.plan
        own, theirs = plan.shard(self._number), plan.shard(link.shard)
        if known is None or plan.version <= known.version or theirs is None or theirs.cluster_id != link.cluster_id:
            return
        if own is not None and own.cluster_id != self._replica.this_node.group.cluster_id:
            self._newer = plan
            text = f"the cluster {own.cluster_id} has replaced this one as shard {self._number}; stop this node"
            log.warning(Event.SHARD_UNREACHABLE, shard=link.shard, text=text)

    def tick(self) -> None:
        """On the leader, write the newer plan into the log."""
        self._ticks += 1
        plan, newer = self._map.plan, self._newer
        if plan and newer and self.is_replaced and self._replica.node.is_leader and not self._is_writing:
            self._is_writing = True
            self._replica.client.ask(0, [[ADOPT, b"%d" % plan.version, newer.encode()]], self._written)

    def _written(self, _replies: list[Reply]) -> None:
        self._is_writing = False
