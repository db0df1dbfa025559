"""This node as others see it: its settings, its parts, its callers, and what may be asked of it as a whole.

INFO, /metrics, CLIENT, CONFIG, CLUSTER and the calls of the cluster API read it; the path of a command is
dispatch/service.

Guarantees: it can be read from the start on; what is not there yet (log, snapshots, cluster) shows the figures of a
node that knows nothing.
Leaves to the caller: putting the real parts in place once they exist (cluster/group, process/server).
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from secrets import token_hex
from time import monotonic, time

from kvservice.errors import Loading, ShuttingDown
from kvservice.node.acl.users import Rights
from kvservice.node.client_buffers import ClientBuffers
from kvservice.node.client_line import describe
from kvservice.node.config_names import DECIDED_BY_LEADER
from kvservice.node.ports import (
    ConsensusPort,
    ForwarderPort,
    GroupPort,
    MachinePort,
    SnapshotsPort,
)
from kvservice.node.starting import StartingGroup, StartingNode, StartingSnapshots
from kvservice.observability.stats import Stats
from kvservice.protocol.reply import ErrorReply, Pending, Reply
from kvservice.protocol.session import Session
from kvservice.protocol.table import CommandTable
from kvservice.security.client_tls import ClientTls
from kvservice.settings.config import Config
from kvservice.settings.redis_names import REDIS_SETTINGS, change_redis_settings
from kvservice.state_machine.tables.cluster_settings import ClusterSettings
from kvservice.state_machine.tables.users import UserTable
from persistence.wal import WalStats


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
        self.wal_stats = WalStats()
        self.snapshots: SnapshotsPort = StartingSnapshots()
        self.sessions: dict[int, Session] = {}
        """Connected callers by id."""
        self.buffers = ClientBuffers(config)
        """The memory that all callers take with unfinished commands and unsent replies."""
        self.held_calls: set[Session] = set()
        """Calls of gRPC and HTTP that had to wait for something. They are not among ``sessions``."""
        users = machine.context.tables.of(UserTable)
        self.rights = Rights(config, table, users, self.sessions, lambda each: describe(each, monotonic(), table, []))
        """Who the callers are, and what they may do."""
        self.started_s = time()
        """When the node started, in seconds since the epoch."""
        self.run_id = token_hex(20)
        """40 hexadecimal digits, another at every start."""
        self.client_tls: ClientTls | None = None
        """The certificates for clients."""
        self.grpc_server = ""
        """What serves gRPC clients, once it does: "compiled" or "grpc.aio"."""
        self.count_tracked: Callable[[], tuple[int, int, int]] = lambda: (0, 0, 0)
        """Returns how many keys clients have read that hear of changes, how often, and how many prefixes they have."""
        self.save: Callable[[], Pending] = Pending
        """Starts a snapshot; the reply is OK or the error. Raises RequestError while one is being written."""
        self.reload: Callable[[], Pending] = Pending
        """Saves, loads, compares and exchanges the keys; the reply is OK or the error. Raises RequestError while one is
        under way, or while a snapshot is being written."""
        self.shutdown: Callable[[], None] = lambda: None
        """Begins an orderly stop."""
        self.on_config_changed: list[Callable[[frozenset[str]], None]] = []
        """Told the fields of settings that have another value now."""
        self.cluster_settings = machine.context.tables.of(ClusterSettings)
        self.cluster_settings.on_change = self._follow_cluster
        self._own_settings: dict[str, str] = {}
        """What this node would have for itself where the cluster decides, by Redis names."""

    def _follow_cluster(self) -> None:
        """Take over what was set for the whole cluster, and go back to the own value where nothing is any more."""
        decided, pairs = self.cluster_settings.values, []
        for name in sorted(DECIDED_BY_LEADER):
            if name in decided:
                self._own_settings.setdefault(name, REDIS_SETTINGS[name].write(self.config))
                pairs.append((name, decided[name]))
            elif name in self._own_settings:
                pairs.append((name, self._own_settings.pop(name)))
        if changed := change_redis_settings(self.config, pairs):
            self.config_changed(changed)

    def config_changed(self, fields: frozenset[str]) -> None:
        """Let every part act on settings that have another value now."""
        for listener in self.on_config_changed:
            listener(fields)

    @property
    def blocked_clients(self) -> int:
        """Callers that wait for a reply of the server plane, or for the end of a pause."""
        return self._count_held() + len(self._awaited())

    @property
    def timed_clients(self) -> int:
        """Callers that wait with a limit to their wait."""
        return sum(awaited.is_timed for awaited in self._awaited())

    def _awaited(self) -> list[Pending]:
        return [each.awaited for each in {*self.sessions.values(), *self.held_calls} if each.awaited is not None]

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
        """Answer whoever still waits, but for those that asked for the stop: they see the connection end."""
        for session in list(self.sessions.values()):
            if session.awaited is not None and session.last_command != "shutdown":
                session.awaited.resolve(ErrorReply(ShuttingDown()))
