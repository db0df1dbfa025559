"""Builds the parts that move commands between a node's sessions, its Raft node and its state machine.

The connections admit commands. The router puts them into a log entry or a ReadIndex round, or forwards them to the
leader. The runner executes them on the state machine and delivers the replies. Blocked clients, lock calls and the
duties of the leader follow the state machine and send commands of their own.

Where two parts need each other, the one that is built first gets a callback from here.

Leaves to the caller: opening the log and calling ``attach_node`` (cluster/state_loader).
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from time import monotonic

from kvservice.dispatch.admission.admitter import Admitter
from kvservice.dispatch.admission.shortcuts import Shortcuts
from kvservice.dispatch.batch import Batch, Call
from kvservice.dispatch.clients.blocked import BlockedClients
from kvservice.dispatch.clients.drain import Drain
from kvservice.dispatch.clients.earlier_writes import EarlierWrites
from kvservice.dispatch.clients.lock_calls import LockCalls
from kvservice.dispatch.clients.monitors import Monitors
from kvservice.dispatch.clients.pauses import Pauses
from kvservice.dispatch.clients.pubsub import PubSub
from kvservice.dispatch.clients.tracking import Tracking
from kvservice.dispatch.clients.waiting_nodes import WaitingNodes
from kvservice.dispatch.clients.watch import ClientWatches
from kvservice.dispatch.connections import Connections
from kvservice.dispatch.dispatcher import Dispatcher
from kvservice.dispatch.execution.divergence import Divergence
from kvservice.dispatch.execution.lag import Lag
from kvservice.dispatch.execution.runner import Runner
from kvservice.dispatch.expiry.expired_fields import FieldExpiry
from kvservice.dispatch.expiry.expired_keys import ActiveExpiry
from kvservice.dispatch.expiry.expired_leases import LeaseExpiry
from kvservice.dispatch.expiry.may_expire import may_expire
from kvservice.dispatch.forwarding.forwarder import Forwarder
from kvservice.dispatch.forwarding.outcomes import SentCalls
from kvservice.dispatch.holds import Holds
from kvservice.dispatch.indexes.indexing import Indexing
from kvservice.dispatch.indexes.queries import Queries
from kvservice.dispatch.internal_client import InternalClient
from kvservice.dispatch.leader.abandoned_import import AbandonedImport
from kvservice.dispatch.limits.backpressure import Backpressure
from kvservice.dispatch.limits.index_writers import IndexWriters
from kvservice.dispatch.limits.pipeline_parts import PipelineParts
from kvservice.dispatch.limits.reserved_memory import ReservedMemory
from kvservice.dispatch.limits.room import Room
from kvservice.dispatch.limits.throttle import Throttle
from kvservice.dispatch.limits.write_limits import WriteLimit
from kvservice.dispatch.node_commands import NodeCommands
from kvservice.dispatch.reads.catch_up import CatchUp
from kvservice.dispatch.reads.immediate_reads import ImmediateReads
from kvservice.dispatch.reads.local_reads import LocalReads
from kvservice.dispatch.reads.read_modes import ReadModes
from kvservice.dispatch.router import Router
from kvservice.dispatch.scripts.shared_calls import SharedCalls
from kvservice.dispatch.slicing.dataset_walks import DatasetWalks
from kvservice.dispatch.slicing.paused_entries import PausedEntries
from kvservice.dispatch.slicing.speculator import Speculator
from kvservice.dispatch.status import ReplicaStatus, Timers, UniqueIds
from kvservice.keyspace.read_caches import ReadCaches
from kvservice.node.starting import StartingNode
from kvservice.node.this_node import ThisNode
from kvservice.observability.stats import Stats
from kvservice.protocol.reply import Pending, Reply
from kvservice.protocol.session import Session
from kvservice.protocol.table import Args, CommandSpec, CommandTable
from kvservice.settings.config import Config
from kvservice.state_machine.machine import Machine
from replication.follower_lease_node import FollowerLeaseNode
from replication.node import Node


class ReplicaParts:
    """The parts of kvservice/dispatch, and the callbacks that connect them."""

    def __init__(
        self,
        config: Config,
        table: CommandTable,
        machine: Machine,
        stats: Stats,
        call_soon: Callable[[Callable[[], None]], object],
        call_later: Callable[[float, Callable[[], None]], object],
        now: Callable[[], float] = monotonic,
    ) -> None:
        self.config = config
        self.table = table
        self.machine = machine
        self.stats = stats
        self.status = status = ReplicaStatus()
        self.ids = ids = UniqueIds(config.name, config.shard)
        self.timers = timers = Timers(call_soon, call_later, now, lambda: self.runner.wall_clock_ms())
        self.client = client = InternalClient(ids, self._submit)
        self._waiting_nodes = WaitingNodes(machine)
        self.divergence = Divergence(machine.digests)
        self.holds = holds = Holds(lambda session: self.connections.resume(session), call_soon, now)
        self.read_modes = read_modes = ReadModes(config.read_mode, status)
        self.pauses = pauses = Pauses(holds, self._runs_here, read_modes.is_stale, call_later)
        self.may_expire: Callable[[], bool] = partial(may_expire, machine, status, stats, pauses)
        self.reserved_memory = ReservedMemory(config, machine, status, timers, holds, self._batch_to_propose)

        self.runner = runner = Runner(machine, stats, holds, read_modes, call_soon, call_later)
        self.lag = Lag(runner, status, now)
        self.throttle = Throttle(runner, status, timers, holds)
        self.forwarder = Forwarder(
            machine, status, self.lag, runner.answer_forwarded, self._take_over_locally, now, call_soon, call_later
        )
        self.forwarder.origin = ids.incarnation
        self.paused_entries = PausedEntries(machine, status, timers, runner, self.forwarder, pauses, self.throttle)
        self.router = router = Router(runner, self.forwarder, timers, self._leader_changed, self.reserved_memory.ended)
        self.immediate_reads = immediate_reads = ImmediateReads(runner, router)
        self.catch_up: Callable[[], Pending] = CatchUp(router, status, ids, timers).begin
        self.earlier_writes = EarlierWrites(router, timers)
        sent_calls = SentCalls(runner, self.forwarder)
        runner.subscribe(router, sent_calls.apply)
        runner.on_restore.append(lambda _snapshot: self._entries_skipped())
        status.on_cut_off.append(self.forwarder.stop_waiting_for_log)
        self.speculator = Speculator(runner, lambda: router.is_forwarding, lambda: status.refusal is not None, holds)
        self.dataset_walks = DatasetWalks(machine, runner.scheduler)

        self.this_node = ThisNode(config, table, machine, stats, self.forwarder, lambda: self.pauses.count)
        self.this_node.audit.after = call_later
        self.forwarder.audited.trail = self.this_node.audit
        runner.on_unknown = self.forwarder.audited.answered_as_unknown
        router.on_lost = self._call_lost
        machine.tables.on_audited = self._audited
        self.room = Room(self.this_node, status, router, self.reserved_memory)
        self.pipeline_parts = PipelineParts(table, lambda: self.this_node.wal_stats)
        machine.replies.meter = self.forwarder.reply_memory = self.this_node.replies
        self.this_node.on_config_changed.append(self._config_changed)
        budget = self.this_node.budget
        self.backpressure = Backpressure(budget, self.this_node.buffers, status, timers, lambda: router.bytes_pending)
        machine.context.index_limits.caches = ReadCaches(
            machine.databases, lambda cached_bytes: budget.cache_room(machine.memory.used_bytes, cached_bytes)
        )
        self.indexing = Indexing(runner, timers, budget)
        self.queries = Queries(runner, self.indexing, status, timers, budget, immediate_reads.finish)
        self.index_writers = IndexWriters(config, machine, self.indexing, status, timers, holds)
        self.write_limits: tuple[WriteLimit, ...] = self.reserved_memory, self.throttle, self.index_writers
        """What a write may have to wait for, in the order in which it is asked."""
        self.this_node.hold_statistics = holds.statistics
        self.this_node.index_backlog_ms = self.index_writers.largest_backlog_ms
        self.lag.lacks_indexes = self.indexing.is_behind
        self.local_reads: LocalReads | None = None
        if config.read_mode == "follower-lease":
            self.local_reads = LocalReads(runner, router, status, self.lag, self.indexing, immediate_reads.run)
        self.dispatcher = Dispatcher(table, router, read_modes, immediate_reads, self.local_reads)
        runner.on_answered.append(self.backpressure.wake_soon)
        permissions = self.this_node.permissions
        permissions.on_applied = self.earlier_writes.await_sessions
        self.shared_calls = SharedCalls(runner, router, self.this_node, ids, timers)
        router.acl_revision = lambda: permissions.revision
        self.blocked = BlockedClients(runner, status, ids, timers, client, router.move_time)
        self.this_node.count_blocking_keys = self.blocked.key_counts
        self.lock_calls = LockCalls(runner, status, ids, timers, client)
        self.drain = Drain(
            table, status, client, self.dispatcher, self.forwarder, pauses, self.blocked, self.lock_calls
        )
        self.active_expiry = ActiveExpiry(machine, status, timers, client)
        self.field_expiry = FieldExpiry(machine, status, timers, client, self.may_expire)
        self.lease_expiry = LeaseExpiry(machine, status, timers, client)
        self._abandoned_import = AbandonedImport(machine, status, timers, client, self.may_expire)
        self._config_changed(frozenset())

        self.watches = ClientWatches(machine, status, ids, timers, client)
        self.dispatcher.on_watch_used = self.watches.note_use
        self.pubsub = PubSub(config, machine, status, ids, timers, client)
        runner.on_answered.append(self.pubsub.send_messages)
        self.monitors = Monitors(table, machine.context, timers.soon)
        self.tracking = Tracking(runner, holds, self.this_node.sessions, timers.soon, budget)
        self.shortcuts = Shortcuts(
            machine, self.this_node, status, router, pauses, self.room, self.reserved_memory, self.monitors.readers
        )
        self.admitter = Admitter(
            machine,
            self.this_node,
            status,
            timers,
            runner,
            router,
            read_modes,
            self.shortcuts,
            self.room,
            self.reserved_memory,
            self.divergence,
            self.watches,
            self.monitors,
            lambda: self.connections.has_other_shards,
        )
        self.node_commands = NodeCommands(
            machine,
            self.this_node,
            status,
            ids,
            timers,
            client,
            runner,
            router,
            holds,
            pauses,
            self.room,
            self.reserved_memory,
            self.dataset_walks,
            self.earlier_writes,
            self.blocked,
            self.lock_calls,
            self.catch_up,
            self.watches,
            self.pubsub,
            self.monitors,
            self.tracking,
            self.shortcuts.needs_draft,
        )
        self.connections: Connections = Connections(
            machine,
            self.this_node,
            status,
            timers,
            runner,
            router,
            self.dispatcher,
            read_modes,
            immediate_reads,
            holds,
            pauses,
            self.pipeline_parts,
            self.room,
            self.reserved_memory,
            self.write_limits,
            self.speculator,
            self.shared_calls,
            self.blocked,
            self.lock_calls,
            self.node_commands,
            self.pubsub,
            self.monitors,
            self.tracking,
            self.admitter,
        )

    def begin_incarnation(self, node_name: str, number: int) -> None:
        """Set the node's name and the number of this run of its process, which differs at every start."""
        self.ids.begin_incarnation(node_name, number)
        self.forwarder.origin = self.ids.incarnation

    def attach_node(self, node: Node | StartingNode) -> None:
        """Give the parts the Raft node, once the log is open."""
        status = self.status
        status.node = self.router.node = self.this_node.consensus = node
        status.last_index_at_start = node.last_index
        status.hard_state_at_start = node.hard_state
        if isinstance(node, Node):
            node.set_awaiting_commits(self._waiting_nodes.names)
        if self.local_reads is not None and isinstance(node, FollowerLeaseNode):
            self.local_reads.attach(node, self.config.read_lease_ms)

    # -- callbacks of the parts ---------------------------------------------------------------------------------------

    def _runs_here(self, session: Session, spec: CommandSpec) -> bool:
        return self.dispatcher.runs_here(session, spec)

    def _batch_to_propose(self) -> Batch | None:
        return None if self.router.is_forwarding else self.router.open_batch()

    def _submit(self, session: Session, commands: list[Args]) -> None:
        self.connections.submit(session, commands, None)

    def _audited(self, args: Args, reply: Reply, db: int, _writes: list[Args]) -> None:
        audit, machine, running = self.this_node.audit, self.machine, self.runner.running
        # A long write also runs ahead of its entry.
        if machine.context.applying and not audit.write_notes(machine.payload, self.ids.incarnation):
            audit.applied(None if running is None else running.session, args, reply, db)

    def _call_lost(self, call: Call) -> None:
        self.this_node.audit.lost(call.session, call.db, zip(call.specs, call.commands, strict=True))

    def _take_over_locally(self, call: Call) -> None:
        """Run a call that was waiting in the forwarder when this node became the leader."""
        call.session.remove_pending()
        self.router.take_over(self.admitter.admit_as_leader(call))

    def _config_changed(self, _fields: frozenset[str]) -> None:
        config = self.config
        budget = self.this_node.budget
        budget.update()
        self.reserved_memory.process_bytes = budget.voter_bytes
        self.status.log_bytes_max = budget.log_bytes_max
        self.room.update_limits()
        self.forwarder.leader_wait_s = config.leader_wait_ms / 1000
        self.forwarder.outcome_timeout_s = config.outcome_timeout_ms / 1000
        self.forwarder.reports_uses = config.maxmemory_policy.endswith(("-lru", "-lfu"))
        self.router.scripts.busy_ms = config.busy_reply_threshold
        self.router.scripts.limit_ms = config.script_time_max
        self.machine.replies.bytes_max = budget.bounded("output_buffer_bytes_max")
        self.runner.meter.set_thresholds(config.slowlog_log_slower_than, config.latency_monitor_threshold)

    def _entries_skipped(self) -> None:
        self.forwarder.log_skipped()
        for listener in self.status.on_entries_skipped:
            listener()

    def _leader_changed(self) -> None:
        self.room.update_limits()
        self.reserved_memory.clear()
        self.paused_entries.leader_changed()
        for listener in [*self.status.on_leader_change]:
            listener()
