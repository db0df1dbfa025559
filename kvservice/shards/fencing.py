"""Stops a shard that comes back after `redan ctl shard adopt` has put another one in its place.

Every other shard answers its greeting with the newer plan. A node that gets it stops serving at once. The leader also
writes it into the log, so all members know it from then on, even after a restart with no other shard in reach.

A node that starts cannot know whether its shard was replaced while it was down. So it serves only once it is
*confirmed*: by a link with another shard whose plan has this one, by a member of its own shard that serves, by being up
to date in a plan without other shards, or by an operator.

Guarantees: a node that starts serves only after it has tried each other shard once. Only a plan that is newer than this
shard's own can stop it.
Leaves to the operator: a replaced shard that keeps running behind a partition keeps serving, because serving needs no
other shard.
"""

from __future__ import annotations

from typing import Final

from kvservice.commands.internal.shard_copies import ADOPT
from kvservice.dispatch.internal_client import InternalClient
from kvservice.dispatch.status import ReplicaStatus
from kvservice.errors import ShardUnreachable
from kvservice.node.this_node import ThisNode
from kvservice.observability.logs import Event, Log
from kvservice.protocol.reply import Reply
from kvservice.settings.config import Config
from kvservice.shards.link import Link
from kvservice.state_machine.machine import Machine
from kvservice.state_machine.shard_plan import Plan

START_TICKS_MAX: Final = 50
"""Longer than an attempt to reach a silent shard."""

log = Log("shards")


class ShardUnconfirmed(ShardUnreachable):
    """The refusal of a node that cannot tell yet whether its shard was replaced."""


class Fencing:
    """What one node knows about a replacement of its shard."""

    def __init__(
        self, config: Config, machine: Machine, this_node: ThisNode, status: ReplicaStatus, client: InternalClient
    ) -> None:
        self._machine = machine
        self._this_node = this_node
        self._status = status
        self._client = client
        self._map = this_node.shard_map
        self._number = config.shard
        self._newer: Plan | None = None
        """The newest plan that another shard has shown, and that names another cluster in the place of this one."""
        self._untried: set[int] = set()
        self._ticks = 0
        self._is_writing = False
        self._is_confirmed = False

    def start(self) -> None:
        """Note the shards that have to be tried before this node serves."""
        self._untried, self._ticks = self._other_owners(), 0
        self._is_confirmed = False

    def _other_owners(self) -> set[int]:
        shards = () if self._map.plan is None else self._map.plan.shards
        return {shard.number for shard in shards if shard.may_own and shard.number != self._number}

    def confirm(self) -> None:
        """Take it as known that no other shard has replaced this one."""
        self._is_confirmed = True

    def linked(self, link: Link) -> None:
        """Note a link that has opened, in either direction."""
        self._is_confirmed |= link.knows_this_shard and link.shard in self._other_owners()

    @property
    def is_confirmed(self) -> bool:
        """Whether this node knows that its shard had not been replaced at some moment since the node started."""
        if not self._is_confirmed:
            node = self._status.node
            # A node that lags may not have the plan with the other shards yet.
            is_up_to_date = self._machine.term == node.term and node.lag_entries == 0
            self._is_confirmed = self._this_node.members.is_any_serving() or (
                is_up_to_date and not self._other_owners()
            )
        return self._is_confirmed

    @property
    def needs_confirmation(self) -> bool:
        """Whether this node must not serve, because another shard may have taken the place of its own."""
        return not self.is_confirmed and bool(self._other_owners())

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
        if own is not None and own.cluster_id != self._this_node.group.cluster_id:
            self._newer = plan
            text = f"the cluster {own.cluster_id} has replaced this one as shard {self._number}; stop this node"
            log.warning(Event.SHARD_UNREACHABLE, shard=link.shard, text=text)

    def tick(self) -> None:
        """On the leader, write the newer plan into the log."""
        self._ticks += 1
        plan, newer = self._map.plan, self._newer
        if plan and newer and self.is_replaced and self._status.node.is_leader and not self._is_writing:
            self._is_writing = True
            self._client.ask(0, [[ADOPT, b"%d" % plan.version, newer.encode()]], self._written)

    def _written(self, _replies: list[Reply]) -> None:
        self._is_writing = False
