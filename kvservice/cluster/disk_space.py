"""Keeps room on the disk for the next snapshot and for deletes, and decides when writes that add data are refused.

Only a new snapshot lets a node delete its log and its old snapshot. So the *room* of a disk is its free space less the
next snapshot, the reserve (persistence/reserve) and a margin for the writes between two measurements.

- Only with free space for four times what the next snapshot needs may the log grow beyond its shortest interval.
- With room for less than two more margins, the node keeps one snapshot instead of two, and takes a new one whenever
  that frees space.
- Without room, the disk is *full*. The leader refuses writes that add data if its own disk is full, or if the voters
  with room are no majority. A minority of full disks stops no client, like any other failure of a minority.
- Deletes still grow the log. If it would take the space of a snapshot that is about to shorten it, it waits for that.

Guarantees: the event loop does not wait for the disk. Only admission depends on a disk, and never what an entry does.
Leaves to the caller: calling ``tick`` ten times a second under load, and ``update`` when a peer's condition arrives.
"""

from __future__ import annotations

import asyncio
import shutil
from collections.abc import Callable, Coroutine
from contextlib import suppress
from pathlib import Path
from time import monotonic
from typing import Final, NamedTuple

from kvservice.cluster.fitness import Fitness
from kvservice.dispatch.limits.room import Room
from kvservice.dispatch.status import ReplicaStatus
from kvservice.node.disk_state import DiskFigures
from kvservice.node.this_node import ThisNode
from kvservice.observability.logs import Event, Log
from kvservice.settings.config import Config
from kvservice.snapshots.taking import Snapshots
from kvservice.state_machine.machine import Machine
from persistence.disk import RealDisk
from persistence.errors import StorageError
from persistence.reserve import META_BYTES
from persistence.snapshot_files import TEMPORARY_SUFFIX, list_snapshots
from persistence.wal import Wal

MARGIN_SHARE: Final = 16
MARGIN_BYTES_MAX: Final = 128 << 20
"""The margin is a sixteenth of the disk, up to what the largest entry takes in the log and in a snapshot."""
RESERVE_SHARE: Final = 8
"""The reserve takes at most an eighth of a small disk."""
DELETES_SHARE: Final = 16
"""The reserve has two log segments, and a sixteenth of the data for the names of the keys to delete."""
AMPLE_BYTES: Final = 2 << 30
"""With more room, writes are not counted: they cannot use it up before the next measurement."""
AMPLE_SECONDS: Final = 1.0
IDLE_SECONDS: Final = 5.0
"""The intervals between measurements of a disk with ample room, with and without writes."""
SPARE_FACTOR: Final = 4
"""The disk alarm rises below a factor of two, which a longer log must not cause even while the snapshot is written."""
SETTLE_SECONDS: Final = 1.0
"""Space that is being freed is missing from a measurement, so a snapshot loses its space only after this long."""
SHRUNK_SHARE: Final = 32
"""Deleting this fraction of the data is worth a snapshot."""

log = Log("disk")


class Usage(NamedTuple):
    """A measurement of the disk, in bytes."""

    total: int
    free: int
    reserved: int
    reserve_missing: int
    newest_snapshot: int
    older_snapshots: int
    largest_snapshot: int
    unfinished_snapshot: int


class Situation(NamedTuple):
    """The state of the node at a measurement."""

    memory_bytes: int
    memory_bytes_at_snapshot: int
    logged_bytes: int
    was_full: bool
    is_log_waiting: bool
    has_full_segment: bool
    is_last_snapshot_ok: bool
    is_snapshot_using_space: bool


class Verdict(NamedTuple):
    """What follows from a measurement."""

    needed_bytes: int
    room_bytes: int
    snapshot_bytes: int
    is_full: bool
    keeps_one_snapshot: bool
    snapshot_fits: bool
    needs_snapshot: bool


class DiskSpace:
    """Measures the disk of one node, and acts on the result."""

    def __init__(
        self,
        config: Config,
        machine: Machine,
        this_node: ThisNode,
        status: ReplicaStatus,
        room: Room,
        wal: Wal,
        snapshots: Snapshots,
        fitness: Fitness,
        *,
        directory: Path,
        disk: RealDisk,
        spawn: Callable[[Coroutine[None, None, None]], None],
        broadcast: Callable[[], None],
    ) -> None:
        # directory: that of the snapshots. broadcast: sends this node's condition to its peers.
        self._config = config
        self._machine = machine
        self._room = room
        self._state = this_node.disk
        self._wal = wal
        self._snapshots = snapshots
        self._fitness = fitness
        self._directory = directory
        self._disk = disk
        assert disk.reserve is not None
        self._reserve = disk.reserve
        self._spawn = spawn
        self._broadcast = broadcast
        self._is_measuring = self._was_waiting = False
        self._measured_s = self._fitted_s = 0.0
        self._appended_bytes = 0
        """The log's counter at the last measurement."""
        self._snapshot_bytes = 0
        """The space that the log leaves for the next snapshot; 0 if that does not fit anyway."""
        wal.limit_growth(self._has_room_for_log)
        status.on_leader_change.append(self.update)

    def tick(self) -> None:
        """Start a measurement if one is due."""
        seconds = IDLE_SECONDS if self._appended_bytes == self._wal.stats.appended_bytes else AMPLE_SECONDS
        is_due = self._state.appended_bytes_max is not None or monotonic() - self._measured_s >= seconds
        if is_due and not self._is_measuring:
            self._is_measuring = True
            self._spawn(self.measure())
        self.update()

    async def measure(self) -> None:
        """Measure the disk, and delete what is no longer needed."""
        self._measured_s, self._appended_bytes = monotonic(), self._wal.stats.appended_bytes
        state, snapshots, config = self._state, self._snapshots, self._config
        try:
            # A file may vanish between the listing and its measurement. The last result then holds until the next.
            with suppress(OSError, StorageError):
                newest_index = snapshots.last_index
                if usage := await asyncio.to_thread(self._read_usage):
                    # Some network file systems report no size. At the end of a snapshot, files and counters disagree.
                    if usage.total and newest_index == snapshots.last_index and not snapshots.is_finishing:
                        self._act_on(usage)
                    # The alarm looks further ahead: nothing old is dropped until the next regular snapshot is complete.
                    ahead = usage.largest_snapshot + snapshots.interval_bytes_min + 2 * config.wal_segment_bytes
                    state.figures = DiskFigures(usage.free, usage.total, max(ahead, state.needed_bytes))
                    snapshots.has_spare_space = usage.free >= SPARE_FACTOR * state.figures.needed_bytes
        finally:
            self._is_measuring = False
        self._spawn(snapshots.trim())

    def _read_usage(self) -> Usage | None:
        """Bring the reserve to its size, and measure; None if the figures are of different moments. Blocks."""
        total, _, free = shutil.disk_usage(self._directory)
        # The segments of a new log are smaller than the setting.
        segment = min(self._config.wal_segment_bytes, self._wal.stats.bytes_on_disk)
        wanted = META_BYTES + min(2 * segment + self._snapshot_sizes()[0] // DELETES_SHARE, total // RESERVE_SHARE)
        # Taking all that is free would fail the writes that are under way.
        self._reserve.resize(min(wanted, self._reserve.size_bytes + free // 2))
        # In this order, a snapshot that grows or is renamed meanwhile does not make the disk look full.
        unfinished_before = self._unfinished_bytes()
        free, reserved = self._reserve.measure()
        unfinished = self._unfinished_bytes()
        # But its growth counts as room. Data admitted into that room could keep any later snapshot from fitting.
        if unfinished - unfinished_before > margin_of(total) // 4:
            return None
        newest, *older = self._snapshot_sizes()
        return Usage(total, free, reserved, wanted - reserved, newest, sum(older), max([newest, *older]), unfinished)

    def _snapshot_sizes(self) -> list[int]:
        return [file.path.stat().st_size for file in list_snapshots(self._directory, self._disk)] or [0]

    def _unfinished_bytes(self) -> int:
        names = [name for name in self._disk.listdir(self._directory) if name.endswith(TEMPORARY_SUFFIX)]
        return sum((self._directory / name).stat().st_size for name in names)

    def _has_room_for_log(self, size_bytes: int) -> bool:
        """Return whether the log may grow, or must first wait for a snapshot. Runs in a thread."""
        snapshots = self._snapshots
        is_expected = snapshots.in_progress or (snapshots.can_start and self._has_full_segment())
        if self._snapshot_bytes and is_expected:
            with suppress(OSError, StorageError):
                needed = size_bytes + self._snapshot_bytes - self._unfinished_bytes() + META_BYTES
                return needed <= sum(self._reserve.measure())
        return True

    def _has_full_segment(self) -> bool:
        """Return whether a new snapshot would make a log segment unnecessary."""
        return self._wal.active_first_index > max(1, self._snapshots.last_index)

    def _act_on(self, usage: Usage) -> None:
        state, snapshots, wal = self._state, self._snapshots, self._wal
        situation = Situation(
            memory_bytes=self._machine.memory.used_bytes,
            memory_bytes_at_snapshot=snapshots.memory_bytes_at_last,
            logged_bytes=wal.bytes_from(snapshots.last_index),
            was_full=state.is_full,
            is_log_waiting=wal.stats.is_waiting_for_space,
            has_full_segment=self._has_full_segment(),
            is_last_snapshot_ok=snapshots.last_ok,
            is_snapshot_using_space=snapshots.in_progress and self._reserve.is_open_to_snapshots,
        )
        verdict = judge(usage, situation)
        room, margin = verdict.room_bytes, margin_of(usage.total)
        state.needed_bytes = verdict.needed_bytes
        # What is written takes space twice: in the log, and in the next snapshot.
        state.appended_bytes_max = self._appended_bytes + (room + margin) // 2 if room < AMPLE_BYTES else None
        self._set_full(verdict.is_full, usage.free)
        if situation.is_log_waiting and not self._was_waiting:
            log.warning(Event.LOG_WAITS_FOR_SPACE, directory=str(wal.directory))
        self._was_waiting = situation.is_log_waiting

        # Even a peer that keeps up may need the last two segments.
        snapshots.log_room_bytes = max(room, 2 * self._config.wal_segment_bytes)
        snapshots.keeps_one, snapshots.is_needed_for_space = verdict.keeps_one_snapshot, verdict.needs_snapshot
        self._reserve.is_open_to_snapshots = verdict.snapshot_fits
        if verdict.snapshot_fits:
            self._snapshot_bytes, self._fitted_s = verdict.snapshot_bytes + margin, monotonic()
        elif monotonic() - self._fitted_s >= SETTLE_SECONDS:
            self._snapshot_bytes = 0
        self.update()

    def _set_full(self, is_full: bool, free_bytes: int) -> None:
        if is_full == self._state.is_full:
            return
        self._state.is_full = is_full
        if is_full:
            log.warning(Event.DISK_FULL, free_bytes=free_bytes, needed_bytes=self._state.needed_bytes)
        else:
            log.info(Event.DISK_HAS_ROOM, free_bytes=free_bytes)
        self._fitness.set_disk_full(is_full)
        self._broadcast()

    def update(self) -> None:
        """Decide from the members' last conditions whether writes that add data are refused."""
        self._state.writes_refused_for = self._fitness.full_disks()
        self._room.update_limits()


def judge(usage: Usage, node: Situation) -> Verdict:
    """Decide whether the disk is full, and what to do about snapshots."""
    used, used_before = node.memory_bytes, node.memory_bytes_at_snapshot
    snapshot_bytes = next_snapshot_bytes(usage.newest_snapshot, node.logged_bytes, used, used_before)
    to_write = max(0, snapshot_bytes - usage.unfinished_snapshot)
    margin = margin_of(usage.total)
    needed = to_write + usage.reserve_missing + margin
    # Older snapshots count as room, because they are deleted before their space is needed.
    room = usage.free + usage.older_snapshots - needed
    is_full = room <= (margin // 4 if node.was_full else 0)
    keeps_one = usage.free - needed < 2 * margin or node.is_log_waiting
    # The estimate errs upwards, so a snapshot is also tried, once, if it would fit by the memory alone.
    likely = usage.newest_snapshot * min(used, used_before) // max(1, used_before) + max(0, used - used_before)
    available = usage.free + usage.older_snapshots + max(0, usage.reserved - META_BYTES)
    # A running snapshot keeps the space that it was given: what has been written since is not part of it.
    fits = to_write <= available or (node.is_last_snapshot_ok and likely <= available) or node.is_snapshot_using_space
    has_shrunk = used < used_before - used_before // SHRUNK_SHARE
    is_short = room < 2 * margin or node.is_log_waiting
    needs_snapshot = is_short and fits and (node.has_full_segment or has_shrunk)
    return Verdict(needed, room, snapshot_bytes, is_full, keeps_one, fits, needs_snapshot)


def margin_of(total_bytes: int) -> int:
    """Return the space that a disk of this size keeps for the writes between two measurements."""
    return min(total_bytes // MARGIN_SHARE, MARGIN_BYTES_MAX)


def next_snapshot_bytes(last_bytes: int, logged_bytes: int, memory_bytes: int, memory_bytes_before: int) -> int:
    """Estimate the size of the next snapshot from the last one, assuming that nothing written since compresses."""
    # A command like COPY adds more than it logs, and a snapshot holds some state that is not counted as memory.
    grown = last_bytes + max(logged_bytes, memory_bytes - memory_bytes_before)
    return min(grown, memory_bytes + max(0, last_bytes - memory_bytes_before))
