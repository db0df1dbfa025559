"""The node process: gives the parts of a node (kvservice/assembly) their sockets and files, starts, drains and stops.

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
import secrets
import signal
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from time import monotonic, time_ns
from typing import Final

import uvloop

from kvservice.assembly.node import OwnDuties, Parts, Platform
from kvservice.backup.own_snapshot import OwnData
from kvservice.cluster.addresses import ClientPorts
from kvservice.cluster.bootstrap import BootstrapRefused
from kvservice.cluster.changed_settings import ChangedSettings
from kvservice.cluster.client_requests import ClientRequests
from kvservice.cluster.founding import Claim, Claims, refuse_beside_redis_files
from kvservice.cluster.group import RaftGroup, Repairs
from kvservice.cluster.opening import has_data, open_directory, set_log_aside, stored_cluster_meta
from kvservice.cluster.peer_access import (
    LocalOnly,
    is_local_only,
    peer_addresses,
    refuse_other_machines,
    shard_addresses,
)
from kvservice.cluster.peer_plane import PeerPlane
from kvservice.cluster.settings_record import SettingsRecord
from kvservice.cluster.user_sync import UserSync
from kvservice.cluster.view import GroupView
from kvservice.gateway.listener import Listener
from kvservice.health.monitor import Vitals
from kvservice.health.timeouts import check_timeouts
from kvservice.keyspace.database import TooFewDatabases
from kvservice.node.acl.file import BadUserFile
from kvservice.node.cluster_wide import given_values
from kvservice.node.components import OtherMembers
from kvservice.node.redis_files import existing_files, possible_redis_files
from kvservice.observability import allocator
from kvservice.observability.logs import Event, Log, configure, set_level
from kvservice.observability.loop_lag import LoopLag
from kvservice.observability.loop_meter import LoopMeter
from kvservice.process import gc_policy, systemd
from kvservice.process.defects import command_failed, watch_loop
from kvservice.process.deleted_files import FileWatch, suggests_deletion
from kvservice.process.event_loop import EventLoop
from kvservice.process.housekeeping import Housekeeping
from kvservice.process.lazy_freeing import LazyFreeing
from kvservice.process.limit_watch import LimitWatch
from kvservice.process.planes import Planes
from kvservice.process.rdb_sender import RdbSender
from kvservice.process.stop_deadline import STOP_SIGNALS, StopDeadline
from kvservice.process.user_files import UserFiles
from kvservice.protocol.table import CommandSpec
from kvservice.security.client_tls import ClientTls
from kvservice.settings.config import Config
from kvservice.shards.shards import Shards
from kvservice.snapshots.replay import free_keys
from kvservice.snapshots.scheduler import EVENT_LOOP
from persistence.data_dir import DataDir
from persistence.disk import SPARE_FILES, RealDisk
from persistence.errors import StorageError
from persistence.portable import resident_bytes
from persistence.reserve import Reserve
from replication.http2 import libraries
from replication.node import no_crash
from replication.ports import CrashPoint
from replication.wiring import placeholders_of

EXIT_CLEAN: Final = 0
EXIT_FAILURE: Final = 1
EXIT_USAGE: Final = 2
EXIT_STORAGE: Final = 3
START_STEP: Final = 1 << 24
"""If the clock is behind, a start's number rises at random, so that a copy of the directory does not repeat it."""
STARTS_MAX: Final = 8
"""In one process, since each start leaves some memory behind. After that, it is the supervisor's turn."""
TICK_OVERDUE_SECONDS: Final = 5.0
"""A timer that is this late on a running event loop will not fire any more."""
DRAIN_POLL_SECONDS: Final = 0.005
PUT_BACK_SECONDS: Final = 1.0
"""For one write, even if the drain has timed out, as it does with a hung disk."""
STOP_SNAPSHOT_SECONDS: Final = 20.0
STOP_SECONDS: Final = 35.0
"""For the snapshot and for closing the log. The chart allows 45 s, which leaves some for freeing the memory."""
OVERRULED: Final = (
    "a majority follows a leader that lacks entries which this node has committed: the other disks were put back from "
    "earlier copies, or have lost writes that were not synced"
)

log = Log("server")


class StartsAgain(Exception):  # noqa: N818 - it says what happens
    """The node has stopped because its data is not its cluster's. Its next start decides what follows."""

    def __init__(self, *, is_overruled: bool) -> None:
        self.is_overruled = is_overruled


def run(config: Config, redis_paths: Sequence[Path] = ()) -> int:
    """Serve until told to stop; return the exit code. ``redis_paths``: where a redis.conf has Redis keep its data."""
    allocator.fix_thresholds()
    configure(node=config.name, level=config.log_level, form=config.log_format)
    deadline = StopDeadline(
        lambda: config.shutdown_delay_seconds + config.shutdown_timeout_seconds + STOP_SECONDS, EXIT_STORAGE
    )

    async def serve(server: Server, is_overruled: bool) -> int:
        with deadline.started_by_signals():
            return await server.serve(is_overruled=is_overruled)

    try:
        is_overruled = False
        for _ in range(STARTS_MAX):
            server = Server(config, deadline.start, redis_paths)
            try:
                return uvloop.run(serve(server, is_overruled), loop_factory=EventLoop)
            except StartsAgain as stop:
                # The signal may have come while the keys were freed, or while the event loop waited for its threads.
                if server.is_told_to_stop:
                    log.info(Event.NODE_STOPPED, exit_code=EXIT_CLEAN)
                    return EXIT_CLEAN
                is_overruled = stop.is_overruled
        return EXIT_FAILURE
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

    def __init__(
        self, config: Config, start_deadline: Callable[[], None] = lambda: None, redis_paths: Sequence[Path] = ()
    ) -> None:
        self.config = config
        self._redis_files = possible_redis_files(config.data_dir, redis_paths)
        self._start_deadline = start_deadline
        self.disk = RealDisk(SPARE_FILES)
        self.is_started = False
        self.is_told_to_stop = False
        self._exit_code = EXIT_CLEAN
        self._is_draining = False
        self._is_announced = False
        self._disk_failure: StorageError | None = None
        self._has_failed = False
        """Whether a fatal error occurred, after which nothing may be acknowledged, snapshotted or sealed."""

    async def serve(self, *, is_overruled: bool = False) -> int:
        """Run the node; return the exit code. ``is_overruled``: the cluster has gone on without this node's log."""
        self.loop = asyncio.get_running_loop()
        self._stop = asyncio.Event()
        self._failed = asyncio.Event()
        watch_loop(self.loop, self._broken, lambda: self.connections.fail_node_commands())
        systemd.start_watchdog(self.loop)
        for number in STOP_SIGNALS:
            self.loop.add_signal_handler(number, self._stop_as_told)
        log.info(Event.NODE_STARTING, pid=os.getpid(), data_dir=str(self.config.data_dir))
        if not libraries.HAS_HTTP2:
            log.warning(Event.USING_GRPC_AIO, reason=libraries.PROBLEM, advice=libraries.REMEDY)
        check_timeouts(self.config)
        self.disk.reserve = Reserve(self.config.data_dir)
        directory, is_unreadable = open_directory(self.config, self.disk)
        gc_policy.suspend()
        self._unconnected = placeholders_of(lambda: self._assemble(directory))
        self.peers.may_found = not is_unreadable
        try:
            # Only now, because the last start may have gone on writing snapshots until its event loop ended.
            if is_overruled and (cluster_meta := stored_cluster_meta(directory)) is not None:
                await set_log_aside(directory, self.disk, cluster_meta, OVERRULED)
            if not has_data(directory, self.disk):
                refuse_beside_redis_files(self.config, [*existing_files(self._redis_files)])
            await refuse_other_machines(self.config, peer_addresses(self.config, stored_cluster_meta(directory)))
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
        if self._starts_again:
            # Otherwise memory would have to hold the keys of both starts.
            with contextlib.suppress(TimeoutError):
                await asyncio.wait_for(free_keys(self.machine), STOP_SNAPSHOT_SECONDS)
            raise StartsAgain(is_overruled=self.group.is_overruled)
        log.info(Event.NODE_STOPPED, exit_code=self._exit_code)
        return self._exit_code

    @property
    def _starts_again(self) -> bool:
        has_wrong_data = self.claims.late is not None or self.group.is_overruled
        return has_wrong_data and self._disk_failure is None and not self.is_told_to_stop

    # -- starting ------------------------------------------------------------------------------------------------------

    def _assemble(self, directory: DataDir) -> None:
        config, loop, disk, crash_point = self.config, self.loop, self.disk, _crash_point()
        platform = Platform(
            soon=loop.call_soon,
            after=loop.call_later,
            monotonic=monotonic,
            wall_clock_ms=_wall_clock_ms,
            random=random.random,
            incarnation=directory.count_start(
                max(time_ns(), directory.meta.incarnation + secrets.randbelow(START_STEP))
            ),
            resident_bytes=resident_bytes,
            shutdown=self._shut_down,
            on_failed_command=self._command_failed,
            on_failed_duty=self._duty_failed,
        )
        record = SettingsRecord(directory, given_values(config))
        self.parts = parts = Parts(config, platform)
        self.machine, self.replica, self.connections = parts.machine, parts.replica, parts.connections
        replica, node, members = parts.replica, parts.this_node, parts.members
        self.limit_watch = LimitWatch(node)
        self.changed_settings = ChangedSettings(
            replica.config, replica.this_node, replica.timers, record, lambda write: loop.run_in_executor(None, write)
        )
        self.replica.node_commands.scripts.start()
        node.on_config_changed.append(self._config_changed)
        self.listener = Listener(
            replica.this_node,
            replica.status,
            replica.runner,
            replica.catch_up,
            parts.new_gate,
            parts.new_connection,
            loop,
        )
        self.lag = LoopLag()
        self.housekeeping = Housekeeping(parts, self.listener, self.lag, loop)
        rules = LocalOnly(replica.config, replica.this_node, replica.status) if is_local_only(config) else None
        self.peers = peers = PeerPlane(
            config, node.budget, members, directory.snapshots, disk, directory.salt.hex(), platform.incarnation, rules
        )
        self.claims = claims = Claims(directory, EVENT_LOOP)
        claims.count_voters = lambda: len(members.configuration.voters)
        claims.stop_serving = self._stop_as_claimed
        peers.on_claimed = claims.received
        peers.audit = node.audit
        node.find_redis_files = self._find_redis_files
        node.fixed_lastsave_s = max(existing_files(self._redis_files).values(), default=0)
        view = GroupView(replica.machine, replica.status, replica.divergence, members, peers.liveness)
        users = UserSync(replica.this_node, replica.status, replica.timers, replica.earlier_writes, members, peers)
        requests = ClientRequests(members, peers, self.replica.node_commands.run_for_peer)
        self.vitals = vitals = Vitals(
            replica.machine,
            replica.this_node,
            replica.status,
            replica.pauses,
            replica.throttle,
            replica.lag,
            replica.indexing,
            self,
            members,
            peers,
            self.lag,
            directory.snapshots,
            disk,
            self._repairs,
        )
        self.planes = Planes(replica, self, members, self.lag, vitals)
        parts.stats.loop_counts, parts.stats.peer_traffic = LoopMeter(loop).read, peers.traffic
        self.group: RaftGroup = RaftGroup(
            config,
            directory,
            disk,
            replica.machine,
            replica.this_node,
            replica.status,
            replica.client,
            replica.runner,
            replica.router,
            replica.forwarder,
            replica.room,
            replica.lag,
            replica.divergence,
            replica.attach_node,
            members,
            peers,
            claims,
            loop,
            new_containment=parts.new_containment,
            new_fitness=parts.new_fitness,
            new_forwarded_stream=parts.new_forwarded_stream,
            wall_clock_ms=platform.wall_clock_ms,
            crash_point=crash_point,
            on_failed=self._disk_failed,
            on_failed_duty=platform.on_failed_duty,
            shard_refusal=lambda: self.shards.refusal,
        )
        self.group.on_overruled = self._refuse_everything
        self.shards: Shards = parts.new_shards(peers.shard_streams, crash_point)
        peers.shard_streams.accept = self.shards.links.accept
        self.shards.links.on_claimed = lambda cluster_id, sender: claims.received(Claim(cluster_id, sender, ""))
        self.shards.links.refusal_of_newcomer = rules.refusal_of_newcomer if rules is not None else lambda: ""
        roster = vitals.roster
        others = OtherMembers(
            users.await_nodes,
            users.check_members,
            requests.ask,
            roster.settings,
            roster.memory_limit_of,
            roster.has_serving_member,
        )
        parts.join(group=view, members=others, shards=self.shards.others)
        self.user_files = UserFiles(
            replica.config,
            replica.table,
            replica.machine,
            replica.this_node,
            replica.status,
            record,
            lambda: not self.reasons_not_ready(),
            platform.on_failed_duty,
        )

    def _find_redis_files(self, then: Callable[[Mapping[Path, int]], None]) -> None:
        search = asyncio.get_running_loop().run_in_executor(None, existing_files, self._redis_files)
        search.add_done_callback(lambda found: None if found.cancelled() else then(found.result()))

    def _repairs(self) -> Repairs | None:
        return self.group.repairs if self.is_started else None

    async def _bind(self) -> None:
        self.user_files.start()
        address = self.config.resp_addr
        if self.config.tls_cert is not None:
            self.parts.this_node.client_tls = ClientTls(
                self.config,
                on_taken=lambda file: log.info(Event.CERTIFICATE_TAKEN, file=file),
                on_refused=lambda error: log.warning(Event.CERTIFICATE_REFUSED, error=error),
            )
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
        # The plan of a cluster that was restored or copied to this machine may have the addresses of the original.
        if self.shards.links.is_in_own_plan and not self.peers.is_on_loopback:
            plan = self.parts.this_node.shard_map.plan
            await refuse_other_machines(self.config, shard_addresses(self.config, plan))
        # Otherwise `systemctl start` would hang until a majority runs.
        await self.group.settle(on_long_wait=lambda: systemd.notify("READY=1"))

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
        node = self.parts.this_node
        node.send_rdb = RdbSender(
            self.replica.config,
            self.replica.this_node,
            self.replica.status,
            self.replica.client,
            self.replica.divergence,
            self.replica.connections,
        ).send
        own = OwnDuties(
            disk_space=self.group.disk_space.tick,
            deleted_files=self.file_watch.tick,
            snapshots=self.group.snapshots.start_if_due,
            system_memory=self.limit_watch.tick,
            lazy_freeing=LazyFreeing(self.machine, self.loop.call_later).begin,
            readiness=self._announce,
            certificates=None if node.client_tls is None else node.client_tls.check,
        )
        self.parts.start_serving(self.group.refusal, own)
        assert not self._unconnected, f"these callbacks are not connected: {sorted(self._unconnected.values())}"
        self.lag.stop()
        self.housekeeping.start()
        self.shards.start()
        self.changed_settings.start()
        self.user_files.begin_serving()
        self.is_started = True
        self.claims.watch(self.parts.members.cluster_id)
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
        node = self.replica.status.node
        keys = sum(database.key_count for database in self.machine.databases)
        log.info(Event.NODE_READY, term=node.term, index=node.applied_index, leader=node.leader_id, keys=keys)

    def _config_changed(self, fields: frozenset[str]) -> None:
        set_level(self.config.log_level)
        if fields:
            log.info(Event.SETTINGS_CHANGED, fields=sorted(fields))

    # -- health (admin plane) ------------------------------------------------------------------------------------------

    def is_live(self) -> bool:
        """Return False if a timer has stopped that should be running."""
        if not self.is_started or self._is_draining:
            return True
        return self.loop.time() < min(self.housekeeping.due_s, self.group.ticks.due_s) + TICK_OVERDUE_SECONDS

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
        self._stop_as_told()

    def _stop_as_told(self) -> None:
        self.is_told_to_stop = True
        self._stop.set()

    def _disk_failed(self, error: StorageError) -> None:
        """Stop at once, without acknowledging any pending write."""
        if self._disk_failure is not None:
            return
        self._disk_failure = error
        self._exit_code = EXIT_STORAGE
        log.error(Event.DISK_FAILED, error=str(error))
        self._end_at_once()

    def _command_failed(self, spec: CommandSpec, error: BaseException) -> None:
        if command_failed(self.machine, spec, error):
            self.loop.call_soon(self._broken)

    def _duty_failed(self, name: str, error: Exception) -> bool:
        self.parts.this_node.failed_duties[name] = monotonic()
        message = f"the periodic duty {name} has failed"
        self.loop.call_exception_handler({"message": message, "exception": error, "duty": name})
        return not self._has_failed

    def _broken(self) -> None:
        """Stop at once after a bug that has left the node in an unknown state (process/defects)."""
        self._exit_code = self._exit_code or EXIT_FAILURE
        self._end_at_once()

    def _stop_as_claimed(self) -> None:
        has_keys = any(database.key_count for database in self.machine.databases)
        self._refuse_everything()
        try:
            self.claims.record_late(is_in_use=has_keys or len(self.parts.members.configuration.members) > 1)
        except StorageError as error:
            self._disk_failed(error)

    def _end_at_once(self) -> None:
        # Saving the last copy of the keys may take longer.
        if not (self.is_started and suggests_deletion(self._disk_failure)):
            self._start_deadline()
        self._refuse_everything()

    def _refuse_everything(self) -> None:
        self._has_failed = True
        self._failed.set()
        self.group.stop()
        for session in list(self.replica.this_node.sessions.values()):
            session.close(after_replies=False)
        self._stop.set()

    async def _drain(self) -> None:
        self._is_draining = True
        log.info(Event.DRAIN_STARTED)
        self.group.announce_stop()
        # systemd would kill a process that it takes for stopping.
        if not self._starts_again:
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
            self.replica.drain.begin()
            await self._finish_pending(deadline_s)
            if not self._has_failed and self.replica.drain.end():
                await self._finish_pending(max(deadline_s, self.loop.time() + PUT_BACK_SECONDS))
            await self.file_watch.check_before_stop()
        if self._disk_failure is not None:
            own = OwnData(self.replica.this_node, self.replica.status, self.replica.divergence)
            await self.file_watch.rescue(self.config, self.machine, own)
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
                log.info(Event.LOG_SEALED, last_index=self.replica.status.node.last_index)

    async def _finish_pending(self, deadline_s: float) -> None:
        node, forwarder, router = self.replica.status.node, self.replica.forwarder, self.replica.router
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
