"""Builds the parts that a node needs in a cluster with shards, for the server and for the simulator.

Guarantees: shard 0 sets no timer and opens no stream until it has a plan. Any other shard refuses data commands until
it has one, and so does a node whose setting ``shard`` is not the number in its data.
Leaves to the caller: calling ``start`` once the log is replayed, and passing inbound streams to ``links.accept``.
"""

from __future__ import annotations

from typing import Final, cast

from kvservice.dispatch.connections import Connections
from kvservice.dispatch.replica import Replica
from kvservice.errors import Loading, RedanError, ShardUnreachable
from kvservice.node.components import OtherShards
from kvservice.node.duties import Duties, OnFailure
from kvservice.shards.calls import Calls
from kvservice.shards.fencing import Fencing, ShardUnconfirmed
from kvservice.shards.link import Link
from kvservice.shards.links import Links
from kvservice.shards.mover import Mover
from kvservice.shards.planning import Planning
from kvservice.shards.publishing import Publishing
from kvservice.shards.relay import Relay
from kvservice.shards.reports import Reports
from kvservice.shards.routing import ShardRouting
from kvservice.shards.shared_state import SharedState
from kvservice.shards.transport import Transport
from kvservice.state_machine.shard_plan import HOME, Plan
from kvservice.state_machine.tables.shards import ShardTable
from replication.ports import CrashPoint

TICK_SECONDS: Final = 0.1


class Shards:
    """This node's part in a cluster with shards."""

    def __init__(
        self, replica: Replica, transport: Transport, crash_point: CrashPoint, on_failed_duty: OnFailure
    ) -> None:
        self._replica = replica
        self._table = replica.machine.tables.of(ShardTable)
        self.links = links = Links(
            replica, transport, self._replaced, lambda: replica.status.refusal in (self._starting, self._unconfirmed)
        )
        self.calls = Calls(replica, links)
        self._fencing = Fencing(replica)
        links.on_opened.append(self._linked)
        self._reports = Reports(replica, links)
        self._planning = Planning(replica, links, self.calls)
        self.mover = Mover(replica, lambda shard, *call: self.calls.ask(shard, 0, *call), crash_point)
        connections = cast("Connections", replica.connections)
        self.relay = Relay(connections, links)
        self.routing = ShardRouting(connections, self.relay)
        self._publishing = Publishing(replica, links, connections.pubsub)
        self.others = OtherShards(
            ask=self.calls.ask,
            change_shared=SharedState(replica, self.calls).change,
            is_confirmed=lambda: links.is_running and self._fencing.is_confirmed,
            confirm=self._confirm,
        )
        self._duties = Duties(
            on_failed_duty,
            shard_links=links.tick,
            shard_fencing=self._fencing.tick,
            shard_refusal=self._update_refusal,
            shard_reports=self._reports.tick,
            shard_planning=self._planning.check,
        )
        self._followed: Plan | None = None
        self._is_ticking = self._is_update_due = False
        number = replica.config.shard
        self._no_plan = ShardUnreachable(
            f"shard {number} has no plan yet; it waits for shard {HOME}. If that lasts, see this node's log: `home` "
            f"must be peer addresses of shard {HOME}, and a new shard must be empty"
        )
        self._wrong_data = ShardUnreachable(f"the node was started as shard {number}, but has the data of another")
        self._not_adopted = ShardUnreachable(
            f"the plan has another cluster as shard {number}: this one was replaced, or it was recovered or restored "
            "alone and serves only after `redan ctl shard adopt`"
        )
        self._starting = ShardUnreachable("the node has just started, and first tries to reach the other shards")
        self._unconfirmed = ShardUnconfirmed(
            f"shard {number} has started and reaches no other shard, so it cannot tell whether it was replaced. It "
            "serves once it reaches one. If you know that it was not replaced, run `redan ctl shard serve` against one "
            "of its nodes"
        )
        self._table.on_change.append(self._table_changed)
        replica.this_node.shard_map.on_change.append(self._map_changed)

    @property
    def refusal(self) -> RedanError | None:
        """The error that data commands get because this node does not know which slots it owns; normally None."""
        number = self._replica.config.shard
        if self._table.plan is None:
            return None if number == HOME else self._no_plan
        if number != self._table.number:
            return self._wrong_data
        own = self._table.plan.shard(number)
        is_adopted = own is None or own.cluster_id == self._replica.this_node.group.cluster_id
        if not is_adopted or self._fencing.is_replaced:
            return self._not_adopted
        if self._fencing.is_waiting():
            return self._starting
        return self._unconfirmed if self._fencing.needs_confirmation else None

    def start(self) -> None:
        """Begin to take part."""
        self.links.is_running = True
        self._fencing.start()
        self._update_refusal()
        if self._is_needed:
            self.links.follow_plan()
            self._update()

    def stop(self) -> None:
        """Close all links, and end the ticks."""
        self.links.stop()

    @property
    def _is_needed(self) -> bool:
        return self._table.plan is not None or self._replica.config.shard != HOME

    def _table_changed(self) -> None:
        if not self.links.is_running:
            return
        self._update_refusal()
        # The rest sends commands, which must wait until the entry is applied.
        if (self._is_needed or self._followed is not None) and not self._is_update_due:
            self._is_update_due = True
            self._replica.timers.soon(self._update)

    def _map_changed(self) -> None:
        if self._replica.status.refusal is self._starting:
            self._update_refusal()

    def _linked(self, link: Link) -> None:
        self._fencing.linked(link)
        self._update_refusal()

    def _confirm(self) -> None:
        """Serve on an operator's word. Raise RedanError if there is another reason not to."""
        if not self.links.is_running:
            raise Loading
        self._fencing.confirm()
        self._update_refusal()
        if (refusal := self.refusal) is not None and refusal is not self._starting:
            raise refusal

    def _replaced(self, link: Link, plan: bytes) -> None:
        self._fencing.shown(link, plan)
        self._update_refusal()

    def _update_refusal(self) -> None:
        status = self._replica.status
        if status.refusal in (
            None,
            self._no_plan,
            self._wrong_data,
            self._not_adopted,
            self._starting,
            self._unconfirmed,
        ):
            status.refusal = self.refusal

    def _update(self) -> None:
        self._is_update_due = False
        if self.links.is_running and self.refusal is self._wrong_data:
            self.links.stop()
        if not self.links.is_running:
            return
        if self._table.plan != self._followed:
            self._followed = self._table.plan
            self.links.follow_plan()
            # The first link of a new shard opens before it has a plan, and can confirm it only now.
            if (link := self.links.to(HOME)) is not None:
                self._linked(link)
        self._reports.send_news()
        self._planning.check()
        if self._is_needed and not self._is_ticking:
            self._is_ticking = True
            self._replica.timers.after(TICK_SECONDS, self._tick)

    def _tick(self) -> None:
        self._is_ticking = self.links.is_running and self._is_needed
        if not self._is_ticking:
            return
        self._replica.timers.after(TICK_SECONDS, self._tick)
        self._duties.run()
