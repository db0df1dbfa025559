"""Decides when to take a snapshot, and drives it: keys are scanned on the event loop, and written in a thread.

States: idle → scanning (SLICE_SECONDS per event-loop turn) → writing (the thread finishes the file) → idle. The slices
get longer if the log grows so fast that the next snapshot would be due before this one ends.

Guarantees: a snapshot holds the state at one index, although commands continue (state_machine/snapshot saves a slot
before it changes). The log is purged only up to the older of the two retained snapshots, so one damaged snapshot loses
no data.
Leaves to the caller: loading (snapshots/replay).
Reference: Raft thesis, section 5.1.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from time import perf_counter, time
from typing import Final, Protocol

from kvservice.errors import RedanError, RequestError
from kvservice.keyspace.work_factor import WorkFactor
from kvservice.observability.logs import Event, Log
from kvservice.protocol.reply import OK, ErrorReply, Pending
from kvservice.settings.config import Config
from kvservice.state_machine.machine import Machine
from kvservice.state_machine.snapshot import SnapshotWalk
from persistence.disk import Disk
from persistence.errors import StorageError
from persistence.snapshot import SnapshotFile, SnapshotMeta, SnapshotWriter, purge_snapshots, remove_temporaries
from persistence.snapshot_format import FORMAT_VERSION_LEVEL_1
from persistence.wal import WalStats
from replication.feature_level import OLDEST_LEVEL

SLICE_SECONDS: Final = 0.001
FACTOR_MAX: Final = 32
"""By how much a slice can grow."""
DOUBLINGS: Final = 4
"""How often it doubles while the log grows by ``snapshot_every_bytes``."""
SLICE_KEYS: Final = 500
PAUSE_SECONDS: Final = 0.001
"""Between slices, so that commands get the larger part of the loop."""
POLL_SECONDS: Final = 0.01
KEPT: Final = 2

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

    def purge(self, before_index: int) -> None:
        """Purge the log before an index that snapshots cover, except for entries that are still needed."""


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
        self.last_saved_s = int(time())
        self.last_ok = True
        self.last_seconds = -1.0
        self.last_bytes = 0
        self.taken = 0
        self.slice_seconds_max = 0.0
        """The longest time that one slice blocked the event loop."""
        self.note: Callable[[str, float], None] = lambda _event, _milliseconds: None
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

    def start_if_due(self) -> None:
        """Start a snapshot if enough log or time has gone by; call about ten times a second, between entries."""
        if self.is_suspended or self._writer is not None or self._machine.index == self.last_index:
            return
        config = self._config
        grown = self._wal_stats.appended_bytes - self._bytes_at_last
        seconds = self._loop.time() - self._last_started
        by_bytes = 0 < config.snapshot_every_bytes <= grown
        by_time = 0 < config.snapshot_every_seconds <= seconds and self.changes_since_last > 0
        if by_bytes or by_time:
            self._start()

    def save(self) -> Pending:
        """Start a snapshot; the reply is OK or the error. Raises RequestError while one is being written."""
        if self._writer is not None:
            raise RequestError("Background save already in progress")
        if self.is_suspended:
            raise RequestError("a snapshot from the leader is being loaded")
        pending = Pending()
        self._waiting.append(pending)
        self._start_between_entries()
        return pending

    def _start_between_entries(self) -> None:
        if self._machine.is_paused:
            self._loop.call_later(PAUSE_SECONDS, self._start_between_entries)
        elif self.is_suspended:
            self._answer(SnapshotFailed("snapshot failed: a snapshot from the leader is being loaded"))
        elif self._writer is None:
            self._start()

    async def save_and_wait(self) -> None:
        """Take a snapshot now, after the running one if there is one; for a clean stop."""
        await self._until_idle()
        while self._machine.is_paused:  # noqa: ASYNC110 - there is no event for the end of an entry
            await asyncio.sleep(PAUSE_SECONDS)
        if self.changes_since_last and not self.is_suspended:
            self._start()
            await self._until_idle()

    async def save_now(self) -> bool:
        """Take a snapshot that starts after this call, even without changes; return whether it was written."""
        while self.in_progress or self._machine.is_paused:  # noqa: ASYNC110 - both end by themselves
            await asyncio.sleep(POLL_SECONDS)
        if self.is_suspended:
            return False
        self._start()
        await self._until_idle()
        return self.last_ok

    async def _until_idle(self) -> None:
        if self.in_progress:
            idle = asyncio.Event()
            self._when_idle.append(idle.set)
            await idle.wait()

    def _start(self) -> None:
        machine = self._machine
        self._started = perf_counter()
        self._last_started = self._loop.time()
        self._bytes_at_last = self._wal_stats.appended_bytes
        self._index = machine.index
        self._changes = machine.changes
        self._key_changes = machine.key_changes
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
        every_bytes, grown = self._config.snapshot_every_bytes, self._wal_stats.appended_bytes - self._bytes_at_last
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

    def _written(self, _path: Path) -> None:
        """Delete older snapshots. Runs in the writer's thread, so that the event loop does not wait for the disk."""
        kept: list[SnapshotFile] = []
        try:
            kept = purge_snapshots(self._directory, self._disk, keep=KEPT)
        except StorageError as error:
            # The new snapshot is safe, and the next one retries the deletion.
            log.error(Event.SNAPSHOT_FAILED, index=self._index, error=str(error))
        self._loop.call_soon_threadsafe(self._finished, kept)

    def _not_written(self, error: StorageError) -> None:
        """Delete the partial file of a failed snapshot, since the disk may be full. Runs in the writer's thread."""
        with suppress(StorageError):
            remove_temporaries(self._directory, self._disk)
        self._loop.call_soon_threadsafe(self._failed, error)

    def _finished(self, kept: list[SnapshotFile]) -> None:
        writer, self._writer = self._writer, None
        assert writer is not None
        self.last_seconds = perf_counter() - self._started
        self.last_saved_s = int(time())
        self.taken_index = self._index
        self.last_index = max(self.last_index, self._index)
        self._changes_at_last = self._changes
        self._key_changes_at_last = self._key_changes
        self.last_bytes = writer.stats.file_bytes
        self.last_ok = True
        self.taken += 1
        log.info(Event.SNAPSHOT_FINISHED, index=self._index, bytes=self.last_bytes, seconds=round(self.last_seconds, 3))
        if len(kept) >= KEPT:
            self._node.purge(min(file.last_index for file in kept) + 1)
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
