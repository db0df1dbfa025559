"""Loads this node's replicated state from disk, replays the log, and installs received snapshots.

Order: ``open`` (log → snapshot → core → quarantine) → the caller creates the Raft node → ``attach`` → ``replay``.

Real nodes (cluster/group) and simulated ones (simulation/process) both start through this class, so it waits only
through its `Scheduler` and does not use asyncio.

Guarantees: a new quarantine is durable before ``open`` returns. The cluster metadata follows membership changes. A node
that was contained is contained again before it serves. An interrupted repair is finished before a snapshot is read.
Leaves to the caller: the log's threads, the network, ticks, and taking snapshots.
"""

from __future__ import annotations

import random
from collections.abc import Awaitable, Callable, Coroutine
from functools import partial
from pathlib import Path
from typing import Final, Protocol

from kvservice.cluster import cluster_meta as meta_format
from kvservice.cluster.cluster_meta import ClusterMeta
from kvservice.cluster.containment import Containment, NewContainment
from kvservice.cluster.generations import GenerationCheck
from kvservice.cluster.lease_note import LeaseNoteFile
from kvservice.cluster.opening import Opened, Opening, open_group
from kvservice.cluster.repair_files import Record, RepairFiles
from kvservice.dispatch.execution.divergence import Divergence
from kvservice.dispatch.execution.runner import Runner
from kvservice.dispatch.leader.log_ahead import AheadNotes
from kvservice.dispatch.router import Router
from kvservice.dispatch.status import ReplicaStatus
from kvservice.errors import Loading, RedanError
from kvservice.keyspace.read_caches import ReadCaches
from kvservice.node.commands.registry import TABLE
from kvservice.observability.logs import Event, Log
from kvservice.observability.stats import Stats
from kvservice.snapshots import replay as recovery
from kvservice.snapshots.reload import ReloadedMachine
from kvservice.state_machine.machine import Machine
from persistence.errors import StorageError
from persistence.snapshot import snapshot_path
from replication.core.membership import Configuration
from replication.core.messages import Entry, InstallSnapshot
from replication.crash_points import no_crash
from replication.node import FETCH_BYTES_MAX, Node
from replication.ports import CrashPoint

FIRST_TOKEN: Final = 0
"""The write token of the append made before the Raft node exists. The node's own tokens start at 1."""
POLL_SECONDS: Final = 0.001

log = Log("cluster")


class SnapshotTaker(Protocol):
    """Takes this node's own snapshots (snapshots/taking)."""

    is_suspended: bool

    @property
    def in_progress(self) -> bool:
        """Whether one is being written."""

    def loaded(self, index: int) -> None:
        """Note that the state is that of a snapshot which this process has not taken."""


class StateLoader:
    """Loads the state of one node, and replaces it when a snapshot arrives."""

    def __init__(
        self,
        opening: Opening,
        machine: Machine,
        stats: Stats,
        status: ReplicaStatus,
        runner: Runner,
        router: Router,
        divergence: Divergence,
        attach_node: Callable[[Node], None],
        new_containment: NewContainment,
        *,
        spawn: Callable[[Coroutine[None, None, None]], None],
        on_failed: Callable[[StorageError], None],
        other_refusal: Callable[[], RedanError | None],
        crash_point: CrashPoint = no_crash,
    ) -> None:
        # spawn: runs a coroutine in the background. on_failed: called when a disk error has stopped the node.
        # other_refusal: any reason to refuse clients although the state is loaded.
        self._opening = opening
        self._machine = machine
        self._stats = stats
        self._status = status
        self._runner = runner
        self._router = router
        self._divergence = divergence
        self._attach_node = attach_node
        self._new_containment = new_containment
        self._spawn = spawn
        self._on_failed = on_failed
        self._other_refusal = other_refusal
        self._loading = Loading()
        """The error that clients get while a received snapshot is loading."""
        self._is_writing_meta = False
        self._node: Node | None = None
        self._crash_point = crash_point
        self.repair_files = RepairFiles(opening.directory, opening.disk, crash_point)
        self.lease_note = LeaseNoteFile(opening.directory, opening.scheduler, spawn, on_failed)
        self._last_run = Record()
        self.containment: Containment
        self.generations: GenerationCheck
        self._cluster_meta: ClusterMeta
        self._snapshots: SnapshotTaker

    async def open(
        self,
        cluster_meta: ClusterMeta,
        start_log: Callable[[Opened], None],
        until_durable: Callable[[], Awaitable[object]],
    ) -> Opened:
        """Read the directory into the node's state machine. Raises StorageError.

        ``start_log`` makes the log take appends; ``until_durable`` returns when what was just appended is durable.
        """
        self._last_run = await self._opening.scheduler.in_thread(self.repair_files.open)
        machines = [self._machine]
        opened, machine = await open_group(
            self._opening, lambda: machines.pop() if machines else self.new_machine(), cluster_meta
        )
        if machine is not self._machine:
            self._machine.replace_by(machine)
        self._stats.keys_loaded = sum(database.key_count for database in self._machine.databases)
        self._cluster_meta = opened.cluster_meta
        start_log(opened)
        if opened.cluster_meta.is_quarantined:
            log.warning(Event.QUARANTINE_BEGUN, term=opened.end.hard_state.term)
            opened.storage.append(opened.end.hard_state, [], 0, FIRST_TOKEN)
            await until_durable()
            # The log now records the quarantine, so the metadata no longer has to.
            self._cluster_meta = opened.cluster_meta._replace(is_quarantined=False)
            await self._write_cluster_meta()
        await self.lease_note.open(has_lost_data=opened.raft.is_quarantined)
        return opened

    def attach(self, node: Node, snapshots: SnapshotTaker) -> None:
        """Connect the Raft node that was built from the result of ``open``. Call before the node starts."""
        self._node = node
        self._attach_node(node)
        self._snapshots = snapshots
        snapshots.loaded(self._machine.index)
        self._runner.wall_clock_ms = node.log_time.now_ms
        notes = AheadNotes(node)
        node.before_write_ahead, self._router.scripts.before_batch = notes.before_write, notes.before_scripts
        self._runner.on_configuration.append(self._configuration_changed)
        self._runner.on_restore.append(self._restore)
        opening = self._opening
        self.generations = GenerationCheck(opening.directory, node, opening.scheduler, self._spawn, self._on_failed)
        self.containment = self._new_containment(
            node, self.repair_files, self._last_run, self._other_refusal, self._on_failed
        )

    async def replay(self) -> None:
        """Apply what the log holds; see snapshots/replay."""
        assert self._node is not None
        tidy = partial(self._machine.between_entries, partial(recovery.fit_caches, self._machine))
        await recovery.replay(self._node, self._opening.scheduler, tidy)

    def new_machine(self) -> Machine:
        """Return an empty machine to load a snapshot into."""
        machine = Machine(TABLE, self._opening.config.databases, random.Random)
        machine.on_defect = self._machine.on_defect
        bytes_max = self._machine.context.index_limits.caches.bytes_max
        machine.context.index_limits.caches = ReadCaches(machine.databases, bytes_max)
        return machine

    @property
    def refusal(self) -> RedanError | None:
        """The error that clients get instead of service, once the log is read; normally None."""
        is_loading = self._node is not None and self._node.is_restoring
        return self._divergence.refusal or (self._loading if is_loading else self._other_refusal())

    # -- cluster metadata ----------------------------------------------------------------------------------------------

    def _configuration_changed(self, configuration: Configuration) -> None:
        self._divergence.keep(configuration.members)
        if self._cluster_meta.latest != configuration:
            self._cluster_meta = self._cluster_meta._replace(latest=configuration)
            self._spawn(self._write_cluster_meta())

    async def _write_cluster_meta(self) -> None:
        """Write the cluster metadata. If a write is running already, it picks up the newer value afterwards."""
        if self._is_writing_meta:
            return
        self._is_writing_meta = True
        scheduler, directory = self._opening.scheduler, self._opening.directory
        written = None
        try:
            while written is not self._cluster_meta:
                written = self._cluster_meta
                await scheduler.in_thread(directory.write_cluster_meta, meta_format.encode(written), log_created=True)
        except StorageError as error:
            self._on_failed(error)
        finally:
            self._is_writing_meta = False

    # -- received snapshots --------------------------------------------------------------------------------------------

    def _restore(self, snapshot: InstallSnapshot) -> None:
        log.info(Event.SNAPSHOT_RECEIVED, index=snapshot.last_index, term=snapshot.last_term)
        self._spawn(self._load_received(snapshot))

    async def _load_received(self, snapshot: InstallSnapshot) -> None:
        """Replace the state with a received snapshot. Clients get LOADING meanwhile.

        Their commands are not forwarded: the node may become leader while it loads, and would then check memory and
        value sizes against the old keys. DEBUG DIGEST would report the old keys too.
        """
        node, opening = self._node, self._opening
        assert node is not None
        if self._status.refusal is None:
            self._status.refusal = self._loading
        path = snapshot_path(opening.directory.snapshots, snapshot.last_index, snapshot.last_term)
        self._snapshots.is_suspended = True
        await recovery.free_keys(self._machine, opening.scheduler)
        fresh = self.new_machine()
        try:
            await recovery.load_file(path, opening.disk, fresh, opening.scheduler)
        except StorageError as error:
            node.stop()
            self._on_failed(error)
            return
        self._machine.replace_by(fresh)
        self._divergence.state_replaced()
        self._snapshots.is_suspended = False
        self._snapshots.loaded(snapshot.last_index)
        if self._status.refusal is self._loading:
            self._status.refusal = self._divergence.refusal or self._other_refusal()
        node.restored()

    # -- repairs (cluster/repair) --------------------------------------------------------------------------------------

    def hold(self) -> bool:
        """Pause applying entries and taking snapshots until ``go_on``. Return False if that is not possible now."""
        assert self._node is not None
        if not self._node.hold():
            return False
        self._snapshots.is_suspended = True
        return True

    @property
    def is_settled(self) -> bool:
        """Whether no snapshot is being written, and every entry that was applied can be read from the disk."""
        assert self._node is not None
        return not self._snapshots.in_progress and self._node.raft.log.durable >= self._machine.index

    async def replace_by_repair(self, snapshot: InstallSnapshot) -> Path:
        """Replace the paused state with another node's, replayed up to the same index. Raises StorageError.

        Returns the directory with the old snapshots.
        """
        machine, node, opening = self._machine, self._node, self._opening
        assert node is not None
        path = snapshot_path(opening.directory.snapshots, snapshot.last_index, snapshot.last_term)
        self._crash_point("repair-received")
        kept = await opening.scheduler.in_thread(self.repair_files.install, path.name, machine.index)
        self._snapshots.loaded(snapshot.last_index)
        await recovery.free_keys(machine, opening.scheduler)
        # Replay into a separate state machine, so that clients are not notified of these entries a second time.
        reloaded = ReloadedMachine(self.new_machine())
        await recovery.load_file(path, opening.disk, reloaded.machine, opening.scheduler)
        reloaded.loaded()
        while reloaded.machine.index < machine.index:
            found = await self._read(reloaded.machine.index + 1, machine.index)
            # The leader has sent a newer snapshot, which replaces the state anyway.
            if node.has_newer_snapshot:
                return kept
            if isinstance(found, StorageError):
                raise found
            for entry in found:
                reloaded.note(entry)
            assert not reloaded.failure, "the log is read without a hole"
        self._crash_point("repair-loaded")
        reloaded.machine.configuration = machine.configuration
        machine.replace_by(reloaded.machine)
        machine.digests.mark(machine.index)
        self._divergence.state_replaced()
        return kept

    async def _read(self, first_index: int, last_index: int) -> list[Entry] | StorageError:
        assert self._node is not None
        results: list[list[Entry] | StorageError] = []
        self._node.reader.read(first_index, last_index, FETCH_BYTES_MAX, results.append)
        while not results:
            await self._opening.scheduler.sleep(POLL_SECONDS)
        return results[0]

    def go_on(self) -> None:
        """Resume after ``hold``."""
        assert self._node is not None
        self._snapshots.is_suspended = False
        self._node.restored()
