"""Builds the parts that a node needs in a cluster with shards, for the server and for the simulator.

Guarantees: shard 0 sets no timer and opens no stream until it has a plan. Any other shard refuses data commands until
it has one, and so does a node whose setting ``shard`` is not the number in its data.
Leaves to the caller: calling ``start`` once the log is replayed, and passing inbound streams to ``links.accept``.
"""

from __future__ import annotations

from typing import Final

from kvservice.dispatch.clients.blocked import BlockedClients
from kvservice.dispatch.clients.earlier_writes import EarlierWrites
from kvservice.dispatch.clients.monitors import Monitors
from kvservice.dispatch.clients.pubsub import PubSub
from kvservice.dispatch.clients.watch import ClientWatches
from kvservice.dispatch.connections import Connections
from kvservice.dispatch.execution.runner import Runner
from kvservice.dispatch.forwarding.forwarder import Forwarder
from kvservice.dispatch.holds import Holds
from kvservice.dispatch.internal_client import InternalClient
from kvservice.dispatch.limits.pipeline_parts import PipelineParts
from kvservice.dispatch.node_commands import NodeCommands
from kvservice.dispatch.reads.read_modes import ReadModes
from kvservice.dispatch.router import Router
from kvservice.dispatch.status import ReplicaStatus, Timers, UniqueIds
from kvservice.errors import Loading, RedanError, ShardUnreachable
from kvservice.node.components import OtherShards
from kvservice.node.duties import Duties, OnFailure
from kvservice.node.this_node import ThisNode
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
from kvservice.state_machine.machine import Machine
from kvservice.state_machine.shard_plan import HOME, Plan
from kvservice.state_machine.tables.shards import ShardTable
from replication.ports import CrashPoint

TICK_SECONDS: Final = 0.1


class Shards:
    """This node's part in a cluster with shards."""

    def __init__(
        self,
        machine: Machine,
        this_node: ThisNode,
        status: ReplicaStatus,
        ids: UniqueIds,
        timers: Timers,
        client: InternalClient,
        runner: Runner,
        router: Router,
        forwarder: Forwarder,
        read_modes: ReadModes,
        holds: Holds,
        pipeline_parts: PipelineParts,
        earlier_writes: EarlierWrites,
        blocked: BlockedClients,
        connections: Connections,
        node_commands: NodeCommands,
        watches: ClientWatches,
        pubsub: PubSub,
        monitors: Monitors,
        transport: Transport,
        crash_point: CrashPoint,
        on_failed_duty: OnFailure,
    ) -> None:
        self._config = this_node.config
        self._this_node = this_node
        self._status = status
        self._timers = timers
        self._table = machine.tables.of(ShardTable)
        self.links = links = Links(
            this_node.config,
            this_node,
            status,
            timers,
            client,
            transport,
            self._replaced,
            lambda: status.refusal in (self._starting, self._unconfirmed),
        )
        self.calls = Calls(this_node.config, machine, this_node.shard_map, client, links)
        self._fencing = Fencing(this_node.config, machine, this_node, status, client)
        links.on_opened.append(self._linked)
        self._reports = Reports(machine, this_node.shard_map, status, ids, timers, router, links)
        self._planning = Planning(this_node.config, machine, this_node, status, timers, links, self.calls)
        self.mover = Mover(
            machine,
            this_node,
            status,
            timers,
            client,
            lambda shard, *call: self.calls.ask(shard, 0, *call),
            crash_point,
        )
        self.relay = Relay(
            machine,
            this_node,
            status,
            ids,
            timers,
            read_modes,
            holds,
            pipeline_parts,
            earlier_writes,
            blocked,
            connections,
            watches,
            links,
        )
        self.routing = ShardRouting(
            machine,
            this_node,
            timers,
            client,
            runner,
            forwarder,
            holds,
            blocked,
            connections,
            node_commands,
            monitors,
            self.relay,
        )
        self._publishing = Publishing(machine, this_node.shard_map, status, timers, links, pubsub)
        self.others = OtherShards(
            ask=self.calls.ask,
            change_shared=SharedState(this_node.config, this_node.shard_map, timers, client, self.calls).change,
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
        number = this_node.config.shard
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
        this_node.shard_map.on_change.append(self._map_changed)

    @property
    def refusal(self) -> RedanError | None:
        """The error that data commands get because this node does not know which slots it owns; normally None."""
        number = self._config.shard
        if self._table.plan is None:
            return None if number == HOME else self._no_plan
        if number != self._table.number:
            return self._wrong_data
        own = self._table.plan.shard(number)
        is_adopted = own is None or own.cluster_id == self._this_node.group.cluster_id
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
        return self._table.plan is not None or self._config.shard != HOME

    def _table_changed(self) -> None:
        if not self.links.is_running:
            return
        self._update_refusal()
        # The rest sends commands, which must wait until the entry is applied.
        if (self._is_needed or self._followed is not None) and not self._is_update_due:
            self._is_update_due = True
            self._timers.soon(self._update)

    def _map_changed(self) -> None:
        if self._status.refusal is self._starting:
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
        status = self._status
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
            self._timers.after(TICK_SECONDS, self._tick)

    def _tick(self) -> None:
        self._is_ticking = self.links.is_running and self._is_needed
        if not self._is_ticking:
            return
        self._timers.after(TICK_SECONDS, self._tick)
        self._duties.run()
