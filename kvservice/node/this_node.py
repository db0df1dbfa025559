"""A node as a whole: its settings, components and sessions, and the actions that concern all of it.

INFO, /metrics, CLIENT, CONFIG, CLUSTER and the cluster API read it. Commands take their path through dispatch/.

Guarantees: it can be read from startup on. Components that do not exist yet (log, snapshots, cluster) are represented
by the placeholders of node/starting.
Leaves to the caller: replacing the placeholders with the real components (assembly, cluster/group).
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping
from pathlib import Path
from secrets import token_hex
from time import monotonic, time

from kvservice.errors import Loading, ShuttingDown
from kvservice.keyspace.slots import SLOTS
from kvservice.node.acl.users import Permissions
from kvservice.node.audit import AuditTrail
from kvservice.node.client_buffers import ClientBuffers
from kvservice.node.client_line import describe
from kvservice.node.components import (
    ConsensusPort,
    ForwarderPort,
    GroupPort,
    MachinePort,
    OtherMembers,
    OtherShards,
    Sighting,
    SnapshotsPort,
)
from kvservice.node.disk_state import DiskState
from kvservice.node.footprint import Footprint
from kvservice.node.memory_budget import MemoryBudget
from kvservice.node.reply_memory import ReplyMemory
from kvservice.node.setting_overrides import APPLIED_BY_EACH_NODE, PERCENTILES, SettingOverrides
from kvservice.node.shard_map import Report, ShardMap
from kvservice.node.starting import StartingGroup, StartingNode, StartingSnapshots
from kvservice.observability.stats import Stats
from kvservice.protocol.reply import ErrorReply, Pending, Reply
from kvservice.protocol.session import Kind, Session
from kvservice.protocol.table import Args, CommandTable
from kvservice.security.client_tls import ClientTls
from kvservice.settings.config import Config
from kvservice.state_machine.tables.cluster_settings import ClusterSettings
from kvservice.state_machine.tables.shards import ShardTable
from kvservice.state_machine.tables.users import UserTable
from persistence.wal import WalStats
from replication.feature_level import NEWEST_LEVEL
from replication.wiring import unconnected


class ThisNode:
    """One node, as its clients, its operators and other programs see it."""

    def __init__(
        self,
        config: Config,
        table: CommandTable,
        machine: MachinePort,
        stats: Stats,
        forwarder: ForwarderPort,
        count_held: Callable[[], int],
    ) -> None:
        # count_held: how many sessions a pause holds now.
        self.config = config
        self.table = table
        self.machine = machine
        self.stats = stats
        self.forwarder = forwarder
        self._count_held = count_held
        self.consensus: ConsensusPort = StartingNode()
        self.group: GroupPort = StartingGroup(config)
        self.members: OtherMembers
        self.shards: OtherShards
        self.wal_stats = WalStats()
        self.snapshots: SnapshotsPort = StartingSnapshots()
        self.disk = DiskState()
        self.audit = AuditTrail(config, table, machine)
        self.sessions: dict[int, Session] = {}
        """The connected clients by id."""
        self.budget = MemoryBudget(config)
        self.buffers = ClientBuffers(self.budget)
        """The memory of all clients' partly received commands and unsent messages."""
        self.replies = ReplyMemory(self.budget, self.buffers)
        self.calls: dict[int, Session] = {}
        """The open gRPC, HTTP, relayed and shared calls by id. CLIENT LIST shows only those among ``sessions``."""
        users = machine.context.tables.of(UserTable)
        self.permissions = Permissions(config, table, users, self.open_sessions, self._describe_denied)
        """The ACL users."""
        self.last_footprint: Footprint | None = None
        """What INFO has measured last."""
        self.started_s = time()
        """When the node started, in seconds since the epoch."""
        self.run_id = token_hex(20)
        """40 hexadecimal digits, chosen anew at every start."""
        self.client_tls: ClientTls | None = None
        """The certificates for clients."""
        self.grpc_server = ""
        """Which server handles gRPC clients, once one does: "compiled" or "grpc.aio"."""
        self.count_tracked: Callable[[], tuple[int, int, int]] = unconnected(lambda: (0, 0, 0))
        """Returns the totals of client tracking: tracked keys, pairs of key and client, and prefixes."""
        self.count_blocking_keys: Callable[[], tuple[int, int]] = unconnected(lambda: (0, 0))
        """Returns how many keys this node's clients are blocked on, and how many of those must go on existing."""
        self.hold_statistics: Callable[[], dict[str, dict[str, float]]] = unconnected(dict)
        """Returns for each reason how many clients are held, and for how long they have been (dispatch/holds)."""
        self.index_backlog_ms: Callable[[], int] = unconnected(lambda: 0)
        """Returns the estimated work that the index which is furthest behind has left."""
        self.lua_bytes: Callable[[], int] = unconnected(lambda: 0)
        """Returns the memory of the Lua state."""
        self.save: Callable[[], Pending] = unconnected(Pending)
        """Starts a snapshot; the reply is OK or the error. Raises RequestError while one is being written."""
        self.reload: Callable[[], Pending] = unconnected(Pending)
        """Runs DEBUG RELOAD: saves, loads, compares and swaps in the keys. The reply is OK or the error.

        Raises RequestError during another reload, or while a snapshot is being written.
        """
        self.shutdown: Callable[[], None] = unconnected()
        """Begins a graceful shutdown."""
        self.failed_duties: dict[str, float] = {}
        """When each periodic duty last raised an exception, on the monotonic clock."""
        self.find_redis_files: Callable[[Callable[[Mapping[Path, int]], None]], None] = unconnected(
            lambda then: then({})
        )
        """Reports the data files of a Redis that this node has replaced (node/redis_files), without blocking."""
        self.fixed_lastsave_s = 0
        """What LASTSAVE answers while there were such files at the start or at the last attempt to save; else 0."""
        self.must_save_at_shutdown = False
        """Set by SHUTDOWN SAVE: the last snapshot holds every write, however long that takes."""
        self.send_rdb: Callable[[Session], Pending] = unconnected(_refuse_rdb)
        """Sends a client an RDB file. process/rdb_sender replaces it once the state is loaded."""
        self.on_config_changed: list[Callable[[frozenset[str]], None]] = []
        """Called with the names of the settings that have changed, or with none when a memory limit has."""
        self.cluster_settings = machine.context.tables.of(ClusterSettings)
        self.cluster_settings.on_change = self._follow_cluster
        self._shard_table = machine.context.tables.of(ShardTable)
        self.shard_map = ShardMap(self._shard_table, self._shard_report)
        self._overrides = SettingOverrides(config)
        self._preferred_settings: Mapping[str, str] = {}

    def prefer_settings(self, values: Mapping[str, str]) -> None:
        """Go by these cluster-wide settings, which the cluster has yet to get, until the next call."""
        self._preferred_settings = values
        self._follow_cluster()

    def decided_settings(self) -> dict[str, str]:
        """Return the cluster-wide settings that override the defaults and this node's own values."""
        values = dict(self.cluster_settings.values)
        for name, value in self._preferred_settings.items():
            if name in values or name not in APPLIED_BY_EACH_NODE:
                values[name] = value
        return {name: value for name, value in values.items() if value}

    def _follow_cluster(self) -> None:
        if (percentiles := self.cluster_settings.values.get(PERCENTILES)) is not None:
            self.stats.percentiles = tuple(map(float, percentiles.split()))
        if changed := self._overrides.follow(self.decided_settings()):
            self.config_changed(changed)

    def open_sessions(self) -> list[Session]:
        """Return every session that can stay open. A change of a user and CLIENT KILL go through these."""
        return [*(self.sessions | self.calls).values()]

    def clients(self) -> list[Session]:
        """Return the sessions of this node's own clients, on every protocol."""
        return [session for session in self.open_sessions() if session.kind is not Kind.PROXY]

    def describe(self, session: Session, running: Args = ()) -> str:
        """Return a session's line of CLIENT LIST; ``running`` is the command that it waits for."""
        is_watch_broken = self.machine.leader_watches.is_broken(session.watch, self.machine.databases)
        return describe(session, monotonic(), self.table, running, is_watch_broken)

    def _describe_denied(self, session: Session, running: Args = ()) -> str:
        """Return a session's line of ACL LOG, which each command of a pipeline may need."""
        is_watch_broken = self.machine.leader_watches.has_noted_change(session.watch)
        return describe(session, monotonic(), self.table, running, is_watch_broken)

    def weakest_settings(self) -> tuple[str, int]:
        """Return an ``fsync`` other than always if a member has one, and the fewest databases that a member has."""
        fsyncs, counts = zip((self.config.fsync, len(self.machine.databases)), *self.members.settings(), strict=True)
        return next((fsync for fsync in fsyncs if fsync != "always"), "always"), min(counts)

    def sighting_of(self, name: str) -> Sighting:
        """Return what this node knows of a member, which may be itself."""
        if name != self.config.name:
            return self.group.sighting(name)
        return Sighting(True, self.consensus.applied_index, not self.group.is_master, self.config.read_mode == "stale")

    @property
    def config_epoch(self) -> int:
        """This shard's epoch for cluster clients. It rises with each new leader, and each step of a slot's move."""
        return self.consensus.term + self.shard_map.slots_epoch

    def _shard_report(self) -> Report:
        table, plan, consensus = self._shard_table, self._shard_table.plan, self.consensus
        return Report(
            table.number,
            self.group.cluster_id,
            console_urls=self.shard_map.console_urls,
            plan_version=0 if plan is None else plan.version,
            goal_version=0 if plan is None else plan.goal_version,
            is_at_goal=table.is_at_goal,
            slots=SLOTS if table.owned is None else table.owned.count(1),
            outbox_slots=0 if table.outbox is None else len(table.outbox.slots),
            members=tuple(self.group.members()),
            leader=consensus.leader_id or "",
            term=consensus.term,
            keys=sum(database.key_count for database in self.machine.databases),
            used_bytes=self.machine.memory.used_bytes,
            maxmemory=self.budget.maxmemory,
            waiting=self.shard_map.waiting,
            outbox_seconds=self.shard_map.outbox_seconds,
            stamp_ms=self.machine.context.clock.stamp_ms,
            level=self.machine.level,
            config_epoch=self.config_epoch,
            sightings={member.name: self.sighting_of(member.name) for member in self.group.members()},
        )

    def config_changed(self, fields: frozenset[str]) -> None:
        """Notify the listeners that some settings have changed."""
        for listener in self.on_config_changed:
            listener(fields)

    @property
    def is_upgrade_held(self) -> bool:
        """Whether this node's ``feature_level_max`` keeps the cluster below the newest level that it supports."""
        return 0 < self.config.feature_level_max < NEWEST_LEVEL and self.machine.level < NEWEST_LEVEL

    @property
    def blocked_clients(self) -> int:
        """The number of clients that wait for the reply of a blocking or node command, or for a pause to end."""
        return self._count_held() + len(self._awaited())

    @property
    def timed_clients(self) -> int:
        """The number of blocked clients that have a timeout."""
        return sum(awaited.is_timed for awaited in self._awaited())

    def _awaited(self) -> list[Pending]:
        return [
            each.awaited for each in self.open_sessions() if each.awaited is not None and each.kind is not Kind.PROXY
        ]

    async def take_snapshot(self) -> None:
        """Write a snapshot and wait until it is on disk. Raises RedanError."""
        if isinstance(self.consensus, StartingNode):
            raise Loading
        written: asyncio.Future[Reply] = asyncio.get_running_loop().create_future()
        self.save().then(lambda reply: None if written.done() else written.set_result(reply))
        reply = await written
        if isinstance(reply, ErrorReply):
            raise reply.cause

    def end_waits(self) -> None:
        """Answer all blocked clients with an error, except those that sent SHUTDOWN: they see the connection close."""
        for session in list(self.sessions.values()):
            if session.awaited is not None and session.last_command != "shutdown":
                session.awaited.resolve(ErrorReply(ShuttingDown()))


def _refuse_rdb(_session: Session) -> Pending:
    raise Loading
