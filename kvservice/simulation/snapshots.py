"""The snapshots of a simulated process: taking them in slices, sending and receiving them, and purging the log.

Guarantees: the real code writes and reads the files (persistence/snapshot, state_machine/snapshot). A received snapshot
is durable before the Raft node is notified.
Leaves to the caller: when to take a snapshot.
"""

from __future__ import annotations

from pathlib import Path
from typing import Any, Final, Protocol

from msgspec.structs import replace

from kvservice.simulation.host import Host
from kvservice.snapshots.taking import REPLAY_SECONDS_MIN, meta_of
from kvservice.state_machine.machine import Machine
from kvservice.state_machine.snapshot import SnapshotWalk
from persistence.errors import Damaged, DiskFailed, StorageError
from persistence.snapshot import (
    SnapshotReader,
    SnapshotWriter,
    list_snapshots,
    purge_snapshots,
    remove_temporaries,
    snapshot_path,
)
from replication.core import membership
from replication.core.messages import InstallSnapshot
from replication.node import Node
from replication.snapshot_receiver import INCOMING, remove_partial_snapshots

KEY_SLICES: Final = 4
"""Even few keys take about this many slices, so that writes meet keys that are not saved yet."""
LAST_SLICE_ITEMS: Final = 6000
SLICE_US: Final = (2_000, 40_000)
"""The time between slices, by the index of the snapshot. With the first, few snapshots meet a write at all."""
SENT_AGAIN_SHARE: Final = 0.2
SENT_AGAIN_US_MAX: Final = 3_000_000
"""SENT_AGAIN_SHARE of the snapshots arrive again up to this much later, as if their acknowledgment was lost."""


class SnapshotOwner(Protocol):
    """The process that takes, sends or receives snapshots (simulation/process)."""

    host: Host[Any]
    machine: Machine
    node: Node
    snapshots: Path
    snapshot_files: SimulatedSnapshots

    def write_seconds(self) -> float:
        """Return the virtual time that applying entries has taken."""


class SimulatedSnapshots:
    """The snapshots of one incarnation."""

    def __init__(self, process: SnapshotOwner) -> None:
        self._process = process
        self._host = process.host
        self._world = process.host.world
        self._directory = process.snapshots
        self._walk: SnapshotWalk | None = None
        self.is_suspended = False
        """Whether new snapshots are blocked because the keys are about to be replaced."""
        self._is_trim_due = False
        self.last_index = 0
        """The last index of the newest snapshot that this process has written or found."""
        self._started_index = 0
        self._write_seconds_at_last = 0.0
        self.last_ok = True
        self.keeps_one = False
        self.is_wanted_by_peer = False

    def let_go(self) -> None:
        """Free the memory of a snapshot in progress."""
        self._walk = None

    def send(self, peer: str, snapshot: InstallSnapshot) -> None:
        """Stream the newest snapshot to a peer."""
        found = list_snapshots(self._directory, self._host.disk)
        if not found or found[0].last_index < snapshot.last_index:
            self.take()
            self._failed_later(100_000, peer)
            return
        content = self._host.disk.content(found[0].path)
        duration_us = self._world.network.transfer_us(self._host.name, peer, len(content))
        target = self._world.hosts.get(peer)
        if duration_us is None or target is None or target.process is None or not target.process.is_up:
            self._failed_later(50_000, peer)
            return
        received = target.process.snapshot_files.arrives
        message = replace(snapshot, last_index=found[0].last_index, last_term=found[0].last_term)
        arguments = (self._process, message, found[0].path.name, content)
        self._world.clock.after(duration_us, target.enter, target.process, received, *arguments)
        if self._host.random.random() < SENT_AGAIN_SHARE:
            again_us = duration_us + self._host.random.randrange(SENT_AGAIN_US_MAX)
            self._world.clock.after(again_us, target.enter, target.process, received, *arguments)
        self._failed_later(duration_us + 5_000_000, peer)

    def _failed_later(self, delay_us: int, peer: str) -> None:
        node = self._process.node
        self._world.clock.after(delay_us, self._host.enter, self._process, node.snapshot_sent, peer, False)

    def arrives(self, sender: SnapshotOwner, snapshot: InstallSnapshot, name: str, content: bytes) -> None:
        """Durably store and verify a received snapshot, then pass it to the Raft node."""
        disk = self._host.disk
        partial = self._directory / INCOMING / name
        ok = False
        try:
            disk.make_dirs(partial.parent)
            handle = disk.open(partial, "create")
            disk.pwritev(handle, [content], 0)
            disk.fsync(handle)
            disk.close(handle)
            with SnapshotReader.open(partial, disk) as reader:
                configuration = membership.decode(reader.meta.configuration)
                reader.verify()
            disk.rename(partial, self._directory / name)
            disk.fsync_dir(self._directory)
            ok = True
        except StorageError as error:
            self._world.trace("%s cannot use a snapshot of %s: %s", self._host.name, sender.host.name, error)
            remove_partial_snapshots(self._directory, disk)
            if isinstance(error, Damaged):
                self._world.clock.after(500, sender.host.enter, sender, sender.snapshot_files.replace_damaged, name)
        host = sender.host
        self._world.clock.after(500, host.enter, sender, sender.node.snapshot_sent, self._host.name, ok)
        if ok:
            self._world.count("snapshots received")
            self._process.node.snapshot_received(host.name, replace(snapshot, configuration=configuration))

    def replace_damaged(self, name: str) -> None:
        """Verify a snapshot that a peer found damaged, and replace it if the local copy is damaged too."""
        disk, path = self._host.disk, self._directory / name
        try:
            with SnapshotReader.open(path, disk) as reader:
                reader.verify()
        except Damaged:
            self._world.count("damaged snapshots replaced")
            disk.unlink(path)
            disk.fsync_dir(self._directory)
            self.take()
        except DiskFailed:
            return

    def take_if_due(self) -> None:
        """Begin a snapshot if enough was applied since the last one, and delete what a loaded one supersedes."""
        if self._is_trim_due and not self.is_suspended:
            self._trim()
        by_entries = self._process.machine.index - self._started_index >= self._world.snapshot_every_entries
        is_replay_too_long = self._process.write_seconds() - self._write_seconds_at_last >= REPLAY_SECONDS_MIN
        if by_entries or is_replay_too_long or self.is_wanted_by_peer:
            # Under load, most moments are in the middle of a costly entry.
            self._process.machine.between_entries(self.take)

    @property
    def in_progress(self) -> bool:
        """Whether a snapshot is being written."""
        return self._walk is not None

    def take(self, *, again: bool = False) -> None:
        """Start a snapshot unless one is in progress; with ``again``, even if one exists for this index."""
        machine = self._process.machine
        if self._walk is not None or not machine.index or machine.is_paused or self.is_suspended:
            return
        meta = meta_of(machine)
        path = snapshot_path(self._directory, meta.last_index, meta.last_term)
        self._started_index, self._write_seconds_at_last = machine.index, self._process.write_seconds()
        self.is_wanted_by_peer = False
        if not again and path.name in self._host.disk.listdir(self._directory):
            self.last_index = machine.index
            return
        self._walk = machine.begin_walk()
        writer = SnapshotWriter(self._directory, self._host.disk, meta, self._written, self._failed, threaded=False)
        self._walk_on(writer, sum(database.key_count for database in machine.databases))

    def _walk_on(self, writer: SnapshotWriter, keys: int) -> None:
        walk = self._walk
        assert walk is not None
        chunk = walk.next_slice(keys // KEY_SLICES + 1 if walk.items < keys else LAST_SLICE_ITEMS)
        if chunk is not None:
            writer.put(chunk)
            pause_us = SLICE_US[self._started_index % len(SLICE_US)]
            self._world.clock.after(pause_us, self._host.enter, self._process, self._walk_on, writer, keys)
            return
        self._process.machine.snapshot = self._walk = None
        writer.finish(walk.items, walk.digest.to_bytes(8, "big"))
        writer.run()

    def _written(self, _path: Path) -> None:
        self._world.count("snapshots taken")
        self.last_index, self.last_ok = max(self.last_index, self._started_index), True
        self._trim()

    def loaded(self, index: int) -> None:
        """Note that the state is that of a snapshot which this process has not taken."""
        self.last_index = self._started_index = index
        self._is_trim_due = True

    def _trim(self) -> None:
        node, applied_index = self._process.node, self._process.machine.index
        self._is_trim_due = False
        # No run may depend on a real clock, so where entries pause, the index decides which snapshots are early.
        early = range(0, applied_index + 1, 3) if self._world.entry_pause_us else ()
        before_index = purge_snapshots(
            self._directory, self._host.disk, applied_index=applied_index, log_base_index=node.base_index, early=early
        )
        node.purge(before_index, self._world.log_room_bytes)

    def _failed(self, error: DiskFailed) -> None:
        self.last_ok = False
        self._world.trace("%s cannot write a snapshot: %s", self._host.name, error)
        remove_temporaries(self._directory, self._host.disk)
