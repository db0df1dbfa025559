"""What a node consists of, and in which order it is built.

The *owner* of a node is the process (process/server), the simulator (simulation/state) or a test. Each does this:

1. ``Parts(config, platform)`` builds everything that needs no socket and no file.
2. The owner builds its transports, and calls ``join``. For the process they are the Redis listener, the peer plane, the
   health monitor, gRPC and HTTP, the Raft group and the links to other shards.
   Once it has bound their ports, clients can connect and get LOADING.
3. cluster/state_loader opens the log, loads the newest snapshot, attaches the Raft node and replays.
4. ``start_serving`` builds the parts that need the loaded keys. The owner then runs ``duties`` ten times a second,
   or once a second on an idle node, until it begins to stop (process/housekeeping).

A new part belongs to step 1, or to step 4 if it needs the keys, and its periodic work to ``duties``. One that uses a
socket, a file or a thread belongs to the owner, which also stops it, and its periodic work to ``OwnDuties``. Parts add
their listeners as they are built, so the order of building is also the order in which listeners are called.

A part gets the parts that it uses, never this object. Code that builds parts later, such as one for each connection,
gets one of the ``new_`` methods.

Guarantees: no argument or field here has a default, so mypy finds one that an owner forgets. The process does not start
while a callback is still ``unconnected`` (replication/wiring).
"""

from __future__ import annotations

from asyncio import AbstractEventLoop
from collections.abc import Callable
from random import Random
from typing import NamedTuple

from kvservice.assembly.replica import ReplicaParts
from kvservice.cluster.containment import Containment
from kvservice.cluster.fitness import Fitness
from kvservice.cluster.members import Addresses, Members
from kvservice.cluster.repair_files import Record, RepairFiles
from kvservice.cluster.voter_memory import VoterMemory
from kvservice.dispatch.clients.partial_notifications import EarlierSubscribers
from kvservice.dispatch.expiry.key_upkeep import KeyUpkeep
from kvservice.dispatch.forwarding.forwarded import ForwardedStream
from kvservice.dispatch.limits.maxmemory import MemoryLimit
from kvservice.errors import RedanError
from kvservice.gateway.connection import Connection
from kvservice.gateway.gate import Gate
from kvservice.gateway.logins import Logins
from kvservice.gateway.outbox import Outbox
from kvservice.node.commands.registry import TABLE
from kvservice.node.components import GroupPort, OtherMembers, OtherShards
from kvservice.node.duties import Duties, Duty, OnFailure
from kvservice.node.master_switches import REDIRECTING_CHANNELS, MasterSwitches
from kvservice.node.memory_watch import MemoryWatch
from kvservice.observability.stats import Stats
from kvservice.protocol.limits import Limits
from kvservice.protocol.table import CommandSpec
from kvservice.settings.config import Config
from kvservice.shards.shards import Shards
from kvservice.shards.transport import Transport
from kvservice.state_machine.machine import Machine
from persistence.errors import StorageError
from replication.node import Node
from replication.ports import CrashPoint


class Platform(NamedTuple):
    """The event loop, clocks and process on which a node runs. Times without a unit are in seconds."""

    soon: Callable[[Callable[[], None]], object]
    after: Callable[[float, Callable[[], None]], object]
    monotonic: Callable[[], float]
    wall_clock_ms: Callable[[], int]
    random: Callable[[], float]
    incarnation: int
    """The number of this run of the node, which differs at every start."""
    resident_bytes: Callable[[], int]
    """Returns 0 if the node does not have a process to itself."""
    shutdown: Callable[[], None]
    on_failed_command: Callable[[CommandSpec, BaseException], None]
    on_failed_duty: OnFailure


class OwnDuties(NamedTuple):
    """The periodic duties that each owner does in its own way. An owner that lacks one says so with None."""

    disk_space: Duty | None
    deleted_files: Duty | None
    snapshots: Duty | None
    system_memory: Duty | None
    lazy_freeing: Duty | None
    readiness: Duty | None
    certificates: Duty | None


class Parts:
    """The parts that every node has."""

    def __init__(self, config: Config, platform: Platform) -> None:
        self.platform = platform
        self.stats = stats = Stats(config)
        # The replicated state: keys and tables.
        self.machine = machine = Machine(TABLE, config.databases, Random)
        machine.on_defect = platform.on_failed_command
        # Admits commands, routes them through Raft, and applies the log to the machine.
        self.replica = replica = ReplicaParts(
            config, TABLE, machine, stats, platform.soon, platform.after, platform.monotonic
        )
        # What INFO, CLIENT, CONFIG and the other commands about the node see.
        self.this_node = replica.this_node
        self.this_node.shutdown = platform.shutdown
        self.this_node.budget.read_resident_bytes = platform.resident_bytes
        # Takes the commands of all sessions.
        self.connections = replica.connections
        EarlierSubscribers(machine, self.this_node, replica.timers)
        replica.begin_incarnation(config.name, platform.incarnation)
        self.members = Members(config.name, Addresses(""))
        self.upkeep = KeyUpkeep(
            config,
            machine,
            stats,
            replica.timers,
            replica.runner,
            replica.router,
            replica.active_expiry,
            replica.field_expiry,
            replica.may_expire,
        )

    def join(self, *, group: GroupPort, members: OtherMembers, shards: OtherShards) -> None:
        """Give the node its view of the cluster, and its ways to ask other nodes."""
        self.this_node.group, self.this_node.members, self.this_node.shards = group, members, shards

    def start_serving(self, refusal: RedanError | None, own: OwnDuties) -> None:
        """Accept data commands, or refuse them with ``refusal``. Call this once the log is replayed."""
        platform, replica, node, pubsub = self.platform, self.replica, self.this_node, self.replica.pubsub
        assert hasattr(node, "shards"), "the node's owner has not called join"
        replica.status.refusal = refusal
        self.eviction = MemoryLimit(
            replica.config,
            replica.table,
            replica.machine,
            replica.stats,
            replica.this_node,
            replica.status,
            replica.timers,
            replica.runner,
            replica.dispatcher,
            replica.holds,
            replica.pauses,
            replica.room,
            replica.indexing,
            platform.random,
            platform.wall_clock_ms,
        )
        voter_memory = VoterMemory(replica.machine, replica.this_node, replica.client, self.members)
        voter_memory.check()
        switches = MasterSwitches(node, pubsub.announce)
        switches.check()
        pubsub.reserved.update(dict.fromkeys(REDIRECTING_CHANNELS, node.config.sentinel_master_name.encode()))
        replica.status.on_leader_change.append(switches.check)
        self.memory_watch = MemoryWatch(node.budget, node.buffers, node.replies, self.machine, platform.monotonic)
        """The owner ticks it even while an entry is paused, because that is when the process grows most."""
        replica.runner.long_entries.must_wait = self.memory_watch.delays_entry
        self.duties = Duties(
            platform.on_failed_duty,
            expiry=self.upkeep.expire,
            disk_space=own.disk_space,
            deleted_files=own.deleted_files,
            snapshots=own.snapshots,
            eviction=self.eviction.tick,
            system_memory=own.system_memory,
            voter_memory=voter_memory.check,
            lazy_freeing=own.lazy_freeing,
            readiness=own.readiness,
            watches=replica.watches.tidy,
            blocked_clients=replica.blocked.tidy,
            subscriptions=pubsub.tidy,
            master_switches=switches.check,
            key_orders=lambda: replica.runner.long_reads.orders.tidy(replica.runner.wall_clock_ms()),
            indexes=replica.indexing.tick,
            certificates=own.certificates,
        )
        """They may read and change keys, so the owner runs them through ``Machine.between_entries``."""

    # -- parts that need arguments from the owner ----------------------------------------------------------------------

    def new_shards(self, transport: Transport, crash_point: CrashPoint) -> Shards:
        """Build this node's part in a cluster with shards."""
        replica = self.replica
        return Shards(
            replica.machine,
            replica.this_node,
            replica.status,
            replica.ids,
            replica.timers,
            replica.client,
            replica.runner,
            replica.router,
            replica.forwarder,
            replica.read_modes,
            replica.holds,
            replica.pipeline_parts,
            replica.earlier_writes,
            replica.blocked,
            replica.connections,
            replica.node_commands,
            replica.watches,
            replica.pubsub,
            replica.monitors,
            transport,
            crash_point,
            self.platform.on_failed_duty,
        )

    def new_containment(
        self,
        node: Node,
        files: RepairFiles,
        found: Record,
        other_refusal: Callable[[], RedanError | None],
        on_failed: Callable[[StorageError], None],
    ) -> Containment:
        """Build what stops this node from serving while its data differs from that of the others."""
        replica = self.replica
        return Containment(
            replica.machine,
            replica.this_node,
            replica.status,
            replica.ids,
            replica.client,
            replica.runner,
            replica.router,
            replica.forwarder,
            replica.dispatcher,
            replica.divergence,
            replica.blocked,
            replica.lock_calls,
            node,
            files,
            found,
            other_refusal=other_refusal,
            on_failed=on_failed,
        )

    def new_fitness(self, node: Node, is_contained: Callable[[str], bool], now_ms: Callable[[], int]) -> Fitness:
        """Build what judges which member should lead, and how fast the leader may admit writes."""
        replica = self.replica
        return Fitness(
            replica.config,
            replica.machine,
            replica.status,
            replica.timers,
            replica.router,
            replica.forwarder,
            replica.pipeline_parts,
            replica.throttle,
            replica.index_writers,
            replica.lag,
            node,
            is_contained,
            now_ms,
        )

    def new_forwarded_stream(
        self, peer: str, wake: Callable[[], None], flush: Callable[[], None] | None = None
    ) -> ForwardedStream:
        """Build the receiving end of the commands that another node forwards."""
        replica = self.replica
        return ForwardedStream(
            replica.machine,
            replica.this_node,
            replica.status,
            replica.ids,
            replica.timers,
            replica.runner,
            replica.router,
            replica.forwarder,
            replica.read_modes,
            replica.holds,
            replica.paused_entries,
            replica.room,
            replica.connections,
            peer,
            wake,
            flush,
        )

    def new_gate(self, limits: Limits, loop: AbstractEventLoop) -> Gate:
        """Build what drives the compiled front of the Redis ports."""
        replica = self.replica
        return Gate(
            replica.config,
            replica.machine,
            replica.stats,
            replica.runner,
            replica.router,
            replica.read_modes,
            replica.local_reads,
            replica.holds,
            replica.pauses,
            replica.pipeline_parts,
            replica.backpressure,
            replica.shared_calls,
            replica.blocked,
            replica.connections,
            replica.node_commands,
            limits,
            loop,
        )

    def new_connection(
        self,
        kind: type[Connection],
        limits: Limits,
        loop: AbstractEventLoop,
        outbox: Outbox,
        logins: Logins | None = None,
    ) -> Connection:
        """Build the session of a Redis client."""
        replica = self.replica
        return kind(
            replica.this_node,
            replica.ids,
            replica.router,
            replica.holds,
            replica.backpressure,
            replica.blocked,
            replica.connections,
            replica.node_commands,
            limits,
            loop,
            outbox,
            logins,
        )
