"""Decides when to take a snapshot, and drives it: keys are scanned on the event loop, and written in a thread.

States: idle → scanning (SLICE_SECONDS per event-loop turn) → writing (the thread finishes the file) → idle. The slices
get longer if the log grows so fast that the next snapshot would be due before this one ends.

A snapshot costs in proportion to the data, so by default the log may grow in proportion too before the next one, as
with Redis's ``auto-aof-rewrite-percentage``. A load then costs the same for each GiB. The log takes only spare disk
space for that, so a volume needs no more room than with a fixed interval.

A command like ZUNIONSTORE takes a few bytes of log and may run for seconds, so the size of the log does not bound the
time of a restart. An *early* snapshot is taken when the writes since the last one have run for too long. It is kept
beside the regular ones and does not postpone the next, so backups and restores reach as far back as the settings say.

Guarantees: a snapshot holds the state at one index, although commands continue (state_machine/snapshot saves a key
before it changes). The log is purged only up to the older of the two regular snapshots, so one damaged snapshot loses
no data. A node that is short of space (cluster/disk_space) keeps only the newest, after it has verified it.
Leaves to the caller: loading (snapshots/replay).
Reference: Raft thesis, section 5.1.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from threading import Lock
from time import perf_counter, time
from typing import Final, Protocol

from kvservice.errors import RedanError, RequestError
from kvservice.keyspace.work_factor import WorkFactor
from kvservice.observability.logs import Event, Log
from kvservice.protocol.reply import OK, ErrorReply, Pending, Reply
from kvservice.settings.config import Config
from kvservice.state_machine.machine import Machine
from kvservice.state_machine.snapshot import SnapshotWalk
from persistence.disk import Disk
from persistence.errors import Damaged, StorageError
from persistence.snapshot import (
    SnapshotMeta,
    SnapshotReader,
    SnapshotWriter,
    list_snapshots,
    purge_snapshots,
    remove_temporaries,
)
from persistence.snapshot_format import FORMAT_VERSION_LEVEL_1
from persistence.wal import WalStats
from replication.feature_level import OLDEST_LEVEL
from replication.retention import KEPT_BYTES

AUTO_BYTES_MIN: Final = 256 << 20
AUTO_SHARE: Final = 2
"""With ``snapshot_every_bytes = auto``, the interval is the memory of the keys divided by this, or the minimum. The log
of two intervals is kept, which is then as large as the data."""
SLICE_SECONDS: Final = 0.001
FACTOR_MAX: Final = 32
"""By how much a slice can grow."""
DOUBLINGS: Final = 4
"""How often it doubles while the log grows by one interval."""
SLICE_KEYS: Final = 500
PAUSE_SECONDS: Final = 0.001
"""Between slices, so that commands get the larger part of the loop."""
KEPT: Final = 2
REPLAY_BYTES_PER_SECOND: Final = 8 << 20
"""Writes may run for a second for so many bytes of the shortest interval and of data before an early snapshot.

The data counts because a snapshot of more data costs more, and should therefore be taken less often.
"""
REPLAY_SECONDS_MIN: Final = 5.0
RETRY_SECONDS: Final = 10.0
"""After a failure, a snapshot that is needed for space starts no sooner than this after the last."""

log = Log("snapshots")


class SnapshotFailed(RedanError):
    """The snapshot could not be written; the log still holds everything."""

    grpc_status = "INTERNAL"
    reason = "SNAPSHOT_FAILED"


def meta_of(machine: Machine) -> SnapshotMeta:
    """Return the metadata for a snapshot of the current state, in a format version that every member can read."""
    format_version = FORMAT_VERSION_LEVEL_1 + machine.tables.level_needed - OLDEST_LEVEL
    return SnapshotMeta(machine.index, machine.term, machine.clock.stamp_ms, machine.configuration, format_version)


class LogOwner(Protocol):
    """Knows which part of the log is still needed (replication/node)."""

    keeps_log: bool

    @property
    def base_index(self) -> int:
        """The index after which the log has all entries."""

    @property
    def has_newer_snapshot(self) -> bool:
        """Whether a snapshot from the leader is about to replace the state."""

    def purge(self, before_index: int, room_bytes: int) -> None:
        """Purge the log before an index that snapshots cover, except for up to ``room_bytes`` that peers need."""


class Snapshots:
    """Takes this node's snapshots, and keeps their statistics."""

    def __init__(
        self,
        directory: Path,
        disk: Disk,
        config: Config,
        machine: Machine,
        node: LogOwner,
        wal_stats: WalStats,
        loop: asyncio.AbstractEventLoop,
        on_damaged: Callable[[Path, str], None],
        note: Callable[[str, float], None],
    ) -> None:
        self._directory = directory
        self._disk = disk
        self._config = config
        self._machine = machine
        self._node = node
        self._wal_stats = wal_stats
        self._loop = loop
        self._walk: SnapshotWalk | None = None
        self._writer: SnapshotWriter | None = None
        self.is_suspended = False
        """Whether new snapshots are blocked because the keys are about to be replaced."""
        self.keeps_one = False
        """Whether the disk is too full for a second snapshot. cluster/disk_space sets this and the next three."""
        self.has_spare_space = False
        self.is_needed_for_space = False
        self.log_room_bytes = KEPT_BYTES
        """How much log the disk can hold for peers."""
        self.is_wanted_by_peer = False
        """Whether a new member waits for an early snapshot (snapshots/for_peers)."""
        self.on_damaged = on_damaged
        """Called if the snapshot that was to be the only one is damaged."""
        self._verified: Path | None = None
        self._files_lock = Lock()
        """Lets one thread at a time delete snapshots."""
        self._is_trimming = False
        self._loads = 0
        """How often the state was replaced."""
        self._memory_bytes = self.memory_bytes_at_last = machine.memory.used_bytes
        """The memory of the keys in the running snapshot, and in the newest finished one."""
        self._chunk = b""
        """A chunk that the writer had no room for yet."""
        self._waiting: list[Pending] = []
        self._when_idle: list[Callable[[], None]] = []
        self._factor = WorkFactor(FACTOR_MAX)
        self._started = 0.0
        self._index = 0
        self.last_index = 0
        """Index of the newest snapshot, which a peer may have sent."""
        self.taken_index = 0
        """Index of the last one taken here."""
        self._changes = self._changes_at_last = machine.changes
        """The machine's change counter at the start of the running snapshot, and of the newest finished one."""
        self._key_changes = self._key_changes_at_last = machine.key_changes
        self._bytes_at_last = wal_stats.appended_bytes
        self._last_started = loop.time()
        self._write_ns_at_last = machine.write_ns
        self._early = frozenset(file.last_index for file in list_snapshots(directory, disk)[:-KEPT])
        """The indexes of early snapshots. No file says which it is, so at startup the oldest count as regular."""
        self.last_saved_s = int(time())
        self.last_ok = True
        self.last_seconds = -1.0
        self.last_bytes = 0
        self.taken = 0
        self.slice_seconds_max = 0.0
        """The longest time that one slice blocked the event loop."""
        self.note = note
        """Reports each slice to the latency monitor: event name and duration in ms."""

    @property
    def in_progress(self) -> bool:
        """Whether one is being written."""
        return self._writer is not None

    @property
    def current_seconds(self) -> float:
        """Age of the one being written; -1 without one."""
        return perf_counter() - self._started if self._writer is not None else -1.0

    @property
    def keys_saved(self) -> int:
        """Keys that the one being written has so far; 0 without one."""
        return self._walk.items if self._walk is not None else 0

    @property
    def changes_since_last(self) -> int:
        """Entries with writes that no snapshot holds."""
        return self._machine.changes - self._changes_at_last

    @property
    def key_changes_since_last(self) -> int:
        """Changes of keys that no snapshot holds."""
        return self._machine.key_changes - self._key_changes_at_last

    @property
    def interval_bytes_min(self) -> int:
        """By how much the log grows between two snapshots if the disk has no space to spare; 0 for no limit."""
        configured = self._config.snapshot_every_bytes
        return AUTO_BYTES_MIN if configured is None else configured

    @property
    def interval_bytes(self) -> int:
        """By how much the log may grow before the next snapshot; 0 for no limit."""
        if self._config.snapshot_every_bytes is not None or not self.has_spare_space:
            return self.interval_bytes_min
        # Data that was deleted since makes the next snapshot cheaper.
        return max(AUTO_BYTES_MIN, min(self.memory_bytes_at_last, self._machine.memory.used_bytes) // AUTO_SHARE)

    @property
    def is_finishing(self) -> bool:
        """Whether the running snapshot is written, and is taking the place of older ones."""
        return self._writer is not None and self._writer.stats.file_bytes > 0

    @property
    def can_start(self) -> bool:
        """Whether a snapshot could start now, and would be newer than the last."""
        return not self.is_suspended and self._writer is None and self._machine.index != self.last_index

    def loaded(self, index: int) -> None:
        """Note that the state is that of a snapshot which this process has not taken."""
        self.last_index = index
        self._write_ns_at_last = self._machine.write_ns
        self.memory_bytes_at_last = self._machine.memory.used_bytes
        self._loads += 1

    def start_if_due(self) -> None:
        """Start a snapshot if enough log or time has gone by; call about ten times a second, between entries."""
        # A snapshot would keep the old keys in memory while the leader's are loaded.
        if not self.can_start or self._node.has_newer_snapshot:
            return
        config = self._config
        grown = self._wal_stats.appended_bytes - self._bytes_at_last
        seconds = self._loop.time() - self._last_started
        by_bytes = 0 < self.interval_bytes <= grown
        by_time = 0 < config.snapshot_every_seconds <= seconds and self.changes_since_last > 0
        for_space = self.is_needed_for_space and (self.last_ok or seconds >= RETRY_SECONDS)
        if by_bytes or by_time or for_space:
            self._start()
        elif self.is_wanted_by_peer or self._is_replay_too_long():
            self._start(is_early=True)

    def _is_replay_too_long(self) -> bool:
        if not self.interval_bytes_min or not self.changes_since_last:
            return False
        size_bytes = self.interval_bytes_min + self._machine.memory.used_bytes
        seconds_max = max(REPLAY_SECONDS_MIN, size_bytes / REPLAY_BYTES_PER_SECOND)
        return (self._machine.write_ns - self._write_ns_at_last) / 1e9 >= seconds_max

    def save(self) -> Pending:
        """Start a snapshot; the reply is OK or the error. Raises RequestError while one is being written."""
        if self._writer is not None:
            raise RequestError("Background save already in progress")
        if self.is_suspended:
            raise RequestError("a snapshot from the leader is being loaded")
        pending = Pending()
        self._waiting.append(pending)
        self._machine.between_entries(self._start_requested)
        return pending

    def _start_requested(self) -> None:
        if self.is_suspended:
            self._answer(SnapshotFailed("snapshot failed: a snapshot from the leader is being loaded"))
        elif self._writer is None and self._waiting:
            self._start()

    async def save_before_stop(self, seconds_max: float) -> None:
        """Finish the running snapshot, or else take one if keys have changed; give it up after ``seconds_max``.

        It only shortens the next start, since the log holds everything. No snapshot can follow one that was given up.
        """
        try:
            async with asyncio.timeout(seconds_max):
                if self.in_progress:
                    await self._until_idle()
                elif self.changes_since_last or self._machine.is_paused:
                    await self.save_now()
        except TimeoutError:
            self.abandon()

    def abandon(self) -> None:
        """Give up the snapshot that is running or requested, because the node stops."""
        if self._writer is not None:
            log.warning(Event.SNAPSHOT_ABANDONED, index=self._index)
            self._machine.snapshot = self._walk = None
            self._writer.abort()
        self._answer(SnapshotFailed("snapshot failed: the node is shutting down"))

    async def save_now(self) -> bool:
        """Take a snapshot that starts after this call, even without changes; return whether it was written."""
        while self.in_progress:
            await self._until_idle()
        if self.is_suspended:
            return False
        replies: asyncio.Queue[Reply] = asyncio.Queue()
        self.save().then(replies.put_nowait)
        return await replies.get() is OK

    async def _until_idle(self) -> None:
        if self.in_progress:
            idle = asyncio.Event()
            self._when_idle.append(idle.set)
            await idle.wait()

    def _start(self, *, is_early: bool = False) -> None:
        machine = self._machine
        self._started = perf_counter()
        self.is_wanted_by_peer = False
        self._write_ns_at_last = machine.write_ns
        if is_early:
            self._early |= {machine.index}
        else:
            self._early -= {machine.index}
            self._last_started = self._loop.time()
            self._bytes_at_last = self._wal_stats.appended_bytes
        self._index = machine.index
        self._changes = machine.changes
        self._key_changes = machine.key_changes
        self._memory_bytes = machine.memory.used_bytes
        meta = meta_of(machine)
        self._chunk = b""
        self._factor.reset()
        log.info(Event.SNAPSHOT_STARTED, index=machine.index, term=machine.term)
        self._walk = machine.begin_walk()
        self._writer = SnapshotWriter(
            self._directory,
            self._disk,
            meta,
            on_finished=self._written,
            on_failed=self._not_written,
        )
        self._loop.call_soon(self._step)

    def _step(self) -> None:
        walk, writer = self._walk, self._writer
        if walk is None or writer is None:
            return
        started = perf_counter()
        try:
            is_last = self._is_finished_by_slice(walk, writer, started + self.slice_seconds())
        except MemoryError as error:
            writer.fail(error)
            return
        except Exception as error:
            # Otherwise the snapshot would stay in progress, and SAVE and the shutdown would wait for ever.
            log.error(Event.DEFECT_FOUND, text="a snapshot failed", error=repr(error), exc_info=error)
            writer.fail(error)
            return
        seconds = perf_counter() - started
        self.slice_seconds_max = max(self.slice_seconds_max, seconds)
        self.note("snapshot", seconds * 1000)
        if not is_last:
            self._loop.call_later(PAUSE_SECONDS, self._step)

    def slice_seconds(self) -> float:
        """Return how long the next slice may take."""
        every_bytes, grown = self.interval_bytes, self._wal_stats.appended_bytes - self._bytes_at_last
        return SLICE_SECONDS * self._factor.for_backlog(DOUBLINGS * grown // every_bytes if every_bytes else 0)

    def _is_finished_by_slice(self, walk: SnapshotWalk, writer: SnapshotWriter, deadline: float) -> bool:
        """Scan until the deadline or until the writer's queue is full; return True once the scan is complete."""
        chunk: bytes | None = self._chunk
        while perf_counter() < deadline:
            if not chunk:
                chunk = walk.next_slice(SLICE_KEYS)
            if chunk is None:
                self._machine.snapshot = self._walk = None
                self._chunk = b""
                writer.finish(walk.items, walk.digest.to_bytes(8, "big"))
                return True
            if not writer.put(chunk):
                break
            chunk = b""
        self._chunk = chunk or b""
        return False

    async def trim(self) -> None:
        """Delete the snapshots and the log that neither this node nor a peer needs any longer."""
        if self._is_trimming or self.is_suspended:
            return
        self._is_trimming, loads = True, self._loads
        try:
            # The next snapshot reports an error that lasts.
            with suppress(StorageError):
                before_index = await asyncio.to_thread(self._remove_superseded)
                # A repair may have replaced the snapshots by an older one meanwhile.
                if loads == self._loads and not self.is_suspended:
                    self._node.purge(before_index, self.log_room_bytes)
        finally:
            self._is_trimming = False

    def _remove_superseded(self) -> int:
        """Delete snapshots; return the index before which the rest needs no log. Blocks; raises StorageError."""
        with self._files_lock:
            index, base_index, keep = self._machine.index, self._node.base_index, KEPT
            if self.keeps_one and not self._node.keeps_log:
                files = [file for file in list_snapshots(self._directory, self._disk) if file.last_index <= index]
                if files and self._is_intact(files[0].path):
                    index, keep = files[0].last_index, 1
            else:
                self._verified = None
            return purge_snapshots(
                self._directory,
                self._disk,
                applied_index=index,
                log_base_index=base_index,
                keep=keep,
                early=self._early,
            )

    def _is_intact(self, path: Path) -> bool:
        if path != self._verified:
            try:
                with SnapshotReader.open(path, self._disk) as reader:
                    reader.verify()
            except Damaged as error:
                self._loop.call_soon_threadsafe(self.on_damaged, path, str(error))
                return False
            # Its writer may have renamed it only just now.
            self._disk.fsync_dir(self._directory)
            self._verified = path
        return True

    def _written(self, _path: Path) -> None:
        """Delete older snapshots. Runs in the writer's thread, so that the event loop does not wait for the disk."""
        before_index = 0
        try:
            before_index = self._remove_superseded()
        except StorageError as error:
            # The new snapshot is safe, and the deletion is retried.
            log.error(Event.SNAPSHOT_FAILED, index=self._index, error=str(error))
        self._loop.call_soon_threadsafe(self._finished, before_index)

    def _not_written(self, error: StorageError) -> None:
        """Delete the partial file of a failed snapshot, since the disk may be full. Runs in the writer's thread."""
        with suppress(StorageError):
            remove_temporaries(self._directory, self._disk)
        self._loop.call_soon_threadsafe(self._failed, error)

    def _finished(self, before_index: int) -> None:
        writer, self._writer = self._writer, None
        assert writer is not None
        self.last_seconds = perf_counter() - self._started
        self.last_saved_s = int(time())
        self.taken_index = self._index
        self.last_index = max(self.last_index, self._index)
        self._changes_at_last = self._changes
        self._key_changes_at_last = self._key_changes
        self.memory_bytes_at_last, self.is_needed_for_space = self._memory_bytes, False
        self.last_bytes = writer.stats.file_bytes
        self.last_ok = True
        self.taken += 1
        log.info(Event.SNAPSHOT_FINISHED, index=self._index, bytes=self.last_bytes, seconds=round(self.last_seconds, 3))
        self._early &= {self._index}
        self._node.purge(before_index, self.log_room_bytes)
        self._answer(None)

    def _failed(self, error: StorageError) -> None:
        self._writer = None
        self._machine.snapshot = self._walk = None
        self.last_seconds = perf_counter() - self._started
        self.last_ok = False
        log.error(Event.SNAPSHOT_FAILED, index=self._index, error=str(error))
        self._answer(SnapshotFailed(f"snapshot failed: {error}"))

    def _answer(self, error: RedanError | None) -> None:
        waiting, self._waiting = self._waiting, []
        for pending in waiting:
            pending.resolve(OK if error is None else ErrorReply(error))
        listeners, self._when_idle = self._when_idle, []
        for listener in listeners:
            listener()
