"""The node process: assembles the parts, starts them, drains and stops.

Startup: data directory locked → ports bound (from here on clients get LOADING, and peers can identify the node) →
cluster founded, joined or re-entered → log opened → snapshot → replay → clients served → ready, once a leader is known.
Shutdown (SIGTERM, SIGINT, SHUTDOWN): readiness off → ``shutdown_delay_seconds`` → leadership transferred → listeners
closed → running calls finished → snapshot → log sealed → replies sent → directory unlocked. After the delay, running
calls and slow readers get ``shutdown_timeout_seconds``. The snapshot gets STOP_SNAPSHOT_SECONDS, and a process that
outlasts the two settings by STOP_SECONDS is ended. SHUTDOWN SAVE lifts both limits.

Guarantees: the exit code is 0 after a clean stop; 1 if a port is unavailable or after an unexpected error; 2 if the
settings do not match the data or the other nodes; 3 if the data directory is damaged, in use or of another format, or a
write to it failed or hung, or its log has disappeared (process/deleted_files). Nothing is acknowledged after a disk
error, or after a bug has interrupted the Raft driver.
Leaves to the caller: reading the settings (settings/sources).
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import random
import signal
from collections.abc import Callable
from time import time_ns
from typing import Final

import uvloop

from kvservice.cluster.addresses import ClientPorts
from kvservice.cluster.bootstrap import BootstrapRefused
from kvservice.cluster.client_requests import ClientRequests
from kvservice.cluster.group import RaftGroup
from kvservice.cluster.members import Addresses, Members
from kvservice.cluster.opening import open_directory
from kvservice.cluster.peer_plane import PeerPlane
from kvservice.cluster.user_sync import UserSync
from kvservice.cluster.view import GroupView
from kvservice.dispatch.connections import Connections
from kvservice.dispatch.leader.maxmemory import MemoryLimit
from kvservice.dispatch.replica import Replica
from kvservice.gateway.listener import Listener
from kvservice.health.metrics import VitalsMetrics
from kvservice.health.monitor import Vitals
from kvservice.keyspace.database import TooFewDatabases
from kvservice.node.acl.file import BadUserFile
from kvservice.node.cluster_shape import is_clustered
from kvservice.node.commands.registry import TABLE
from kvservice.node.master_switches import REDIRECTING_CHANNELS, MasterSwitches
from kvservice.observability import allocator
from kvservice.observability.logs import Event, Log, configure, set_level
from kvservice.observability.loop_lag import LoopLag
from kvservice.observability.loop_meter import LoopMeter
from kvservice.observability.stats import Stats
from kvservice.process import gc_policy, systemd
from kvservice.process.defects import watch_commands, watch_loop
from kvservice.process.deleted_files import FileWatch, suggests_deletion
from kvservice.process.event_loop import EventLoop
from kvservice.process.housekeeping import Housekeeping
from kvservice.process.lazy_freeing import LazyFreeing
from kvservice.process.limit_watch import LimitWatch
from kvservice.process.memory_watch import MemoryWatch
from kvservice.process.planes import Planes
from kvservice.process.rdb_sender import RdbSender
from kvservice.process.stop_deadline import STOP_SIGNALS, StopDeadline
from kvservice.process.user_files import UserFiles
from kvservice.process.value_limit import ValueLimit
from kvservice.security.client_tls import client_tls
from kvservice.settings.config import Config
from kvservice.shards.shards import Shards
from kvservice.state_machine.machine import Machine
from persistence.compiled import implementation, missing_modules
from persistence.data_dir import DataDir
from persistence.disk import SPARE_FILES, RealDisk
from persistence.errors import StorageError
from persistence.portable import resident_bytes
from persistence.reserve import Reserve
from replication.node import no_crash
from replication.ports import CrashPoint

EXIT_CLEAN: Final = 0
EXIT_FAILURE: Final = 1
EXIT_USAGE: Final = 2
EXIT_STORAGE: Final = 3
DRAIN_POLL_SECONDS: Final = 0.005
STOP_SNAPSHOT_SECONDS: Final = 20.0
STOP_SECONDS: Final = 35.0
"""For the snapshot and for closing the log. The chart allows 45 s, which leaves some for freeing the memory."""

log = Log("server")


def run(config: Config) -> int:
    """Serve until told to stop; return the exit code."""
    allocator.fix_thresholds()
    configure(node=config.name, level=config.log_level, form=config.log_format)
    deadline = StopDeadline(
        lambda: config.shutdown_delay_seconds + config.shutdown_timeout_seconds + STOP_SECONDS, EXIT_STORAGE
    )

    async def serve() -> int:
        with deadline.started_by_signals():
            return await Server(config, deadline.start).serve()

    try:
        return uvloop.run(serve(), loop_factory=EventLoop)
    except StorageError as error:
        log.error(Event.DATA_DIRECTORY_REFUSED, error=str(error))
        return EXIT_STORAGE
    except TooFewDatabases as error:
        log.error(Event.DATA_DIRECTORY_REFUSED, error=str(error))
        return EXIT_USAGE
    except BootstrapRefused as error:
        log.error(Event.CLUSTER_REFUSED, error=str(error))
        return EXIT_USAGE
    except BadUserFile as error:
        log.error(Event.USERS_NOT_LOADED, error=str(error))
        return EXIT_USAGE
    except OSError as error:
        log.error(Event.LISTEN_FAILED, error=str(error))
        return EXIT_FAILURE
    finally:
        deadline.cancel()


class Server:
    """Owns the parts of a node, and starts and stops them."""

    def __init__(self, config: Config, start_deadline: Callable[[], None] = lambda: None) -> None:
        self.config = config
        self._start_deadline = start_deadline
        self.disk = RealDisk(SPARE_FILES)
        self.is_started = False
        self._exit_code = EXIT_CLEAN
        self._is_draining = False
        self._is_announced = False
        self._disk_failure: StorageError | None = None
        self._has_failed = False
        """Whether a fatal error occurred, after which nothing may be acknowledged, snapshotted or sealed."""

    async def serve(self) -> int:
        """Run the node; return the exit code."""
        self.loop = asyncio.get_running_loop()
        self._stop = asyncio.Event()
        self._failed = asyncio.Event()
        watch_loop(self.loop, self._broken, lambda: self.connections.fail_node_commands())
        systemd.start_watchdog(self.loop)
        for number in STOP_SIGNALS:
            self.loop.add_signal_handler(number, self._stop.set)
        log.info(Event.NODE_STARTING, pid=os.getpid(), data_dir=str(self.config.data_dir), hot_path=implementation())
        self.disk.reserve = Reserve(self.config.data_dir)
        directory, is_unreadable = open_directory(self.config, self.disk)
        gc_policy.suspend()
        self._assemble(directory)
        self.peers.may_found = not is_unreadable
        try:
            await self._bind()
            if await self._has_recovered():
                group = self.group
                assert group.wal is not None
                self.file_watch = FileWatch(directory, group.wal, group.snapshots, self.disk, self._disk_failed)
                with contextlib.closing(self.file_watch):
                    self._ready()
                    await self._stop.wait()
                    await self._drain()
        finally:
            await self._close_planes()
            directory.close()
        log.info(Event.NODE_STOPPED, exit_code=self._exit_code)
        return self._exit_code

    # -- starting ------------------------------------------------------------------------------------------------------

    def _assemble(self, directory: DataDir) -> None:
        config, loop = self.config, self.loop
        self.stats = Stats(config)
        self.machine = Machine(TABLE, config.databases, random.Random)
        watch_commands(self.machine, loop, self._broken)
        self.replica = Replica(config, TABLE, self.machine, self.stats, loop.call_soon, loop.call_later)
        self.limit_watch = LimitWatch(self.replica.this_node)
        self.connections = Connections(self.replica)
        self.connections.node_commands.scripts.start()
        self.replica.this_node.shutdown = self._shut_down
        self.replica.this_node.on_config_changed.append(self._config_changed)
        self.listener = Listener(self.connections, loop)
        self.housekeeping = Housekeeping(self.connections, self.listener, loop)
        self.lag = LoopLag()
        self.members = Members(config.name, Addresses(""))
        incarnation = directory.count_start(time_ns())
        self.replica.begin_incarnation(config.name, incarnation)
        self.peers = PeerPlane(config, self.members, directory.snapshots, self.disk, directory.salt.hex(), incarnation)
        self.replica.this_node.group = GroupView(self.replica, self.members, self.peers.liveness)
        UserSync(self.replica.this_node, self.members, self.peers)
        ClientRequests(self.replica.this_node, self.members, self.peers, self.connections.node_commands.run_for_peer)
        vitals = self.vitals = Vitals(
            self.replica, self, self.members, self.peers, self.lag, directory.snapshots, self.disk
        )
        self.planes = Planes(self.connections, self, self.members, self.lag, vitals)
        self.planes.registry.register(VitalsMetrics(vitals))
        self.stats.loop_counts = LoopMeter(loop).read
        self.stats.peer_traffic = self.peers.traffic
        crash_point = _crash_point()
        self.group = RaftGroup(
            config,
            directory,
            self.disk,
            self.replica,
            self.members,
            self.peers,
            loop,
            wall_clock_ms=_wall_clock_ms,
            crash_point=crash_point,
            on_failed=self._disk_failed,
        )
        self.shards = Shards(self.replica, self.peers.shard_streams, crash_point)
        self.peers.shard_streams.accept = self.shards.links.accept
        self.group.shard_refusal = lambda: self.shards.refusal
        vitals.repairs = lambda: self.group.repairs if self.is_started else None
        self.user_files = UserFiles(self.replica, lambda: not self.reasons_not_ready())

    async def _bind(self) -> None:
        self.user_files.start()
        address = self.config.resp_addr
        if (tls := client_tls(self.config)) is not None:
            self.replica.this_node.client_tls = tls
            tls.on_taken = lambda file: log.info(Event.CERTIFICATE_TAKEN, file=file)
            tls.on_refused = lambda error: log.warning(Event.CERTIFICATE_REFUSED, error=error)
        port = await self.listener.start(address)
        address = address._replace(port=port)
        log.info(Event.LISTENING, plane="resp", address=str(address))
        await self.planes.start()
        optional = self.listener.addresses
        ports = ClientPorts(
            address,
            self.planes.grpc_address,
            optional.get("resp_tls"),
            self.planes.grpc_tls_address,
            optional.get("cluster"),
            optional.get("cluster_tls"),
        )
        await self.peers.start(ports)
        self.lag.start()

    async def _has_recovered(self) -> bool:
        """Recover; return False if a stop comes first. The log then stays as a kill would leave it."""
        recovering = asyncio.ensure_future(self._recover())
        stopping = asyncio.ensure_future(self._stop.wait())
        await asyncio.wait({recovering, stopping}, return_when=asyncio.FIRST_COMPLETED)
        stopping.cancel()
        if not recovering.done():
            recovering.cancel()
            with contextlib.suppress(asyncio.CancelledError):
                await recovering
        if not recovering.cancelled():
            recovering.result()
        if recovering.cancelled() or self.group.is_stopped:
            await self._close_log(seal=False)
            return False
        return True

    async def _recover(self) -> None:
        await self.group.open(self.planes.log_opened)
        await self.group.replay()

    async def _close_planes(self) -> None:
        """Close all servers, including those that never started."""
        self.user_files.stop()
        self.lag.stop()
        self.shards.stop()
        self.group.stop()
        await self.listener.stop()
        await self.peers.stop()
        await self.planes.stop_api()
        await self.planes.stop_admin()

    def _ready(self) -> None:
        self.replica.status.refusal = self.group.refusal
        self.replica.this_node.send_rdb = RdbSender(self.replica).send
        limit = MemoryLimit(self.replica)
        value_limit = ValueLimit(self.config, self.replica)
        value_limit.check()
        snapshots = self.group.snapshots
        switches = MasterSwitches(self.replica.this_node, self.connections.pubsub.announce)
        switches.check()
        self.connections.pubsub.reserved = dict.fromkeys(
            REDIRECTING_CHANNELS, self.config.sentinel_master_name.encode()
        )
        self.replica.status.on_leader_change.append(switches.check)
        self.replica.this_node.budget.read_resident_bytes = resident_bytes
        memory = MemoryWatch(
            self.replica.this_node.budget, self.replica.this_node.buffers, self.machine, self.loop.time
        )
        self.housekeeping.watch_memory = memory.tick
        self.replica.runner.long_entries.must_wait = memory.delays_entry
        self.housekeeping.each_tick += [
            self.group.disk_space.tick,
            self.file_watch.tick,
            snapshots.start_if_due,
            limit.tick,
            value_limit.check,
            self.limit_watch.tick,
            LazyFreeing(self.machine, self.loop.call_later).begin,
            self._announce,
            self.connections.watches.tidy,
            self.replica.blocked.tidy,
            self.connections.pubsub.tidy,
            switches.check,
            self._tidy_orders,
        ]
        if self.replica.this_node.client_tls is not None:
            self.housekeeping.each_tick.append(self.replica.this_node.client_tls.check)
        self.housekeeping.late = self.lag.note
        self.lag.stop()
        self.housekeeping.start()
        self.shards.start()
        self.is_started = True
        # Some modules are loaded only when the ports and the log are opened.
        if missing := missing_modules():
            advice = (
                "slower Python code is used; install a C compiler and the headers of docs/install.md, and reinstall"
            )
            log.warning(Event.COMPILED_MODULES_MISSING, modules=missing, advice=advice)
        # Do not wait for a leader: `systemctl start` would hang until a majority runs.
        systemd.notify("READY=1")
        gc_policy.settle()
        self._announce()

    def _announce(self) -> None:
        """Log, once, that the node is ready."""
        if self._is_announced:
            return
        if self.reasons_not_ready():
            self.housekeeping.wake()
            return
        self._is_announced = True
        node = self.replica.node
        keys = sum(database.key_count for database in self.machine.databases)
        log.info(Event.NODE_READY, term=node.term, index=node.applied_index, leader=node.leader_id, keys=keys)
        if "cluster_enabled" not in self.config.model_fields_set and is_clustered(self.replica.this_node):
            advice = "set cluster_enabled = never for ordinary Redis clients, or yes for Redis Cluster clients"
            log.warning(Event.CLUSTER_MODE_NOT_CHOSEN, advice=advice)

    def _tidy_orders(self) -> None:
        self.replica.runner.long_reads.orders.tidy(self.replica.runner.wall_clock_ms())

    def _config_changed(self, fields: frozenset[str]) -> None:
        set_level(self.config.log_level)
        if fields:
            log.info(Event.SETTINGS_CHANGED, fields=sorted(fields))

    # -- health (admin plane) ------------------------------------------------------------------------------------------

    def reasons_not_ready(self) -> list[str]:
        """Return why clients should not be sent here; empty when they should."""
        reasons = []
        if not self.is_started:
            reasons.append("loading")
        else:
            reasons += self.vitals.reasons_not_ready(self.group.reasons_not_ready())
        if self._is_draining:
            reasons.append("draining")
        if self._disk_failure is not None:
            reasons.append("disk failed")
        return reasons

    # -- stopping ------------------------------------------------------------------------------------------------------

    def _shut_down(self) -> None:
        if not self.replica.this_node.must_save_at_shutdown:
            self._start_deadline()
        self._stop.set()

    def _disk_failed(self, error: StorageError) -> None:
        """Stop at once, without acknowledging any pending write."""
        if self._disk_failure is not None:
            return
        self._disk_failure = error
        self._exit_code = EXIT_STORAGE
        log.error(Event.DISK_FAILED, error=str(error))
        self._end_at_once()

    def _broken(self) -> None:
        """Stop at once after a bug that has left the node in an unknown state (process/defects)."""
        self._exit_code = self._exit_code or EXIT_FAILURE
        self._end_at_once()

    def _end_at_once(self) -> None:
        self._has_failed = True
        # Saving the last copy of the keys may take longer.
        if not (self.is_started and suggests_deletion(self._disk_failure)):
            self._start_deadline()
        self._failed.set()
        self.group.stop()
        for session in list(self.replica.this_node.sessions.values()):
            session.close(after_replies=False)
        self._stop.set()

    async def _drain(self) -> None:
        self._is_draining = True
        log.info(Event.DRAIN_STARTED)
        systemd.notify("STOPPING=1")
        with contextlib.suppress(TimeoutError):
            await asyncio.wait_for(self._failed.wait(), self.config.shutdown_delay_seconds)
        deadline_s = self.loop.time() + self.config.shutdown_timeout_seconds
        self.housekeeping.stop()
        self.lag.start()
        if not self._has_failed:
            await self.group.hand_over()
        await self.listener.stop()
        if not self._has_failed:
            self.replica.router.flush()
            self.replica.drain()
            await self._finish_pending(deadline_s)
            await self.file_watch.check_before_stop()
        if self._disk_failure is not None:
            await self.file_watch.rescue(self.replica)
            self._start_deadline()
        elif not self._has_failed:
            if self.replica.this_node.must_save_at_shutdown:
                await self.group.snapshots.save_now()
            else:
                await self.group.snapshots.save_before_stop(STOP_SNAPSHOT_SECONDS)
        self.replica.this_node.end_waits()
        self.group.stop()
        for session in list(self.replica.this_node.sessions.values()):
            session.close(after_replies=True)
        await self.planes.stop_api()
        await self._close_log(seal=not self._has_failed)
        await self._send_replies(deadline_s)

    async def _close_log(self, *, seal: bool) -> None:
        has_log = self.group.wal is not None
        try:
            await self.group.close(seal=seal)
        except StorageError as error:
            log.error(Event.DISK_FAILED, error=str(error))
            self._exit_code = EXIT_STORAGE
        else:
            if seal and has_log:
                log.info(Event.LOG_SEALED, last_index=self.replica.node.last_index)

    async def _finish_pending(self, deadline_s: float) -> None:
        node, forwarder, router = self.replica.node, self.replica.forwarder, self.replica.router
        while (left := router.calls_open + node.proposals_pending + forwarder.calls_pending) and not self._has_failed:
            if self.loop.time() > deadline_s:
                log.warning(Event.DRAIN_TIMED_OUT, proposals=left)
                return
            await asyncio.sleep(DRAIN_POLL_SECONDS)

    async def _send_replies(self, deadline_s: float) -> None:
        while self.listener.is_sending:
            if self.loop.time() > deadline_s:
                return
            await asyncio.sleep(DRAIN_POLL_SECONDS)


def _wall_clock_ms() -> int:
    return time_ns() // 1_000_000


def _crash_point() -> CrashPoint:
    """Return the crash point that REDAN_CRASH_POINT=name:count names for tests: the process kills itself there."""
    wanted = os.environ.get("REDAN_CRASH_POINT", "")
    if not wanted:
        return no_crash
    name, _, count = wanted.partition(":")
    left = int(count or "1")
    log.warning(Event.CRASH_POINT_ARMED, point=name, count=left)

    def reached(point: str) -> None:
        nonlocal left
        if point == name:
            left -= 1
            if left <= 0:
                os.kill(os.getpid(), signal.SIGKILL)

    return reached
