"""Notices that the files of a running node were deleted, moved or replaced, while its memory still has the keys.

Writes to an open file succeed after it has lost its name. The node would acknowledge writes that no restart finds, and
would put its next snapshot into a directory that has taken the place of its own. So a node without its log
stops. It saves its keys if the log was deleted, or if the next start would find an empty directory and take it for a
new one. A node without its newest snapshot writes another.

Guarantees: the event loop does not wait for the disk. An error other than a missing file stops nothing. The keys are
saved in a folder of their own, beside which no start founds a cluster (cluster/rescued).
Leaves to the caller: calling ``tick`` at least once a second, and stopping the node before ``rescue``.
"""

from __future__ import annotations

import asyncio
import os
from collections.abc import Callable
from contextlib import suppress
from errno import ENOENT
from pathlib import Path
from time import monotonic
from typing import Final

from kvservice.backup.own_snapshot import OwnData
from kvservice.cluster.rescued import Rescue
from kvservice.errors import RedanError
from kvservice.observability.logs import Event, Log
from kvservice.settings.config import Config
from kvservice.snapshots.taking import PAUSE_SECONDS, SLICE_KEYS, Snapshots, meta_of
from kvservice.state_machine.machine import Machine
from persistence.data_dir import META, DataDir, read_meta
from persistence.disk import Disk
from persistence.errors import DiskFailed, StorageError
from persistence.segment import list_segments
from persistence.snapshot import SnapshotWriter, list_snapshots
from persistence.wal import Wal
from replication.snapshot_receiver import INCOMING

CHECK_SECONDS: Final = 1.0
IDLE_SECONDS: Final = 5.0
"""The intervals between checks, with and without writes."""
RETRY_SECONDS: Final = 10.0
"""After a snapshot could not be replaced."""
PAUSED_SECONDS_MAX: Final = 30.0
"""How long the rescue waits for an entry that is half applied."""

log = Log("server")


class LogGone(StorageError):  # noqa: N818 - as in persistence/errors
    """The log that the node writes is no longer in its data directory."""


def suggests_deletion(error: StorageError | None) -> bool:
    """Return whether an error may lead to a rescue. The log can miss its files before a check does."""
    return isinstance(error, LogGone) or (isinstance(error, DiskFailed) and error.errno == ENOENT)


class FileWatch:
    """Watches the log and the snapshots of one node."""

    def __init__(
        self, directory: DataDir, wal: Wal, snapshots: Snapshots, disk: Disk, on_gone: Callable[[LogGone], None]
    ) -> None:
        self._snapshots = snapshots
        self._directory = directory
        self._wal = wal
        self._disk = disk
        self._on_gone = on_gone
        self._folder = os.open(directory.wal, os.O_RDONLY | os.O_DIRECTORY)
        """Follows the log if it is moved."""
        self._checking: asyncio.Task[None] | None = None
        self._checked_s = self._retry_at_s = 0.0
        self._appended_bytes = 0

    def tick(self) -> None:
        """Start a check if one is due."""
        appended_bytes = self._wal.stats.appended_bytes
        seconds = IDLE_SECONDS if appended_bytes == self._appended_bytes else CHECK_SECONDS
        if monotonic() - self._checked_s >= seconds and (self._checking is None or self._checking.done()):
            self._checked_s, self._appended_bytes = monotonic(), appended_bytes
            self._checking = asyncio.ensure_future(self._check())

    async def check_before_stop(self) -> None:
        """Check once more, since nothing can be saved later."""
        if self._checking is not None:
            self._checking.cancel()
        self._retry_at_s = 0.0
        await self._check()

    async def _check(self) -> None:
        """Call ``on_gone`` if the log is not in the data directory. Otherwise replace a missing snapshot."""
        index = self._snapshots.last_index
        # This comes first: a snapshot is also missing if the whole directory has gone just after the check of the log.
        is_missing = index and monotonic() >= self._retry_at_s and await asyncio.to_thread(self._lacks_snapshot, index)
        # A listing can miss a segment that is being renamed.
        if await asyncio.to_thread(lambda: self._is_gone() and self._is_gone()):
            self._on_gone(LogGone(f"{self._directory.wal} was deleted, moved or replaced while the node was running"))
        elif is_missing:
            await self._replace_snapshot(index)

    def _lacks_snapshot(self, index: int) -> bool:
        try:
            return all(file.last_index < index for file in list_snapshots(self._directory.snapshots, self._disk))
        except DiskFailed as error:
            return error.errno == ENOENT

    async def _replace_snapshot(self, index: int) -> None:
        snapshots = self._snapshots
        # A repair exchanges the snapshots, and may have done so during the listing.
        if snapshots.is_suspended or snapshots.last_index != index:
            return
        log.warning(Event.SNAPSHOT_MISSING, index=index)
        with suppress(DiskFailed):  # the snapshot then fails, and says why
            await asyncio.to_thread(self._disk.make_dirs, self._directory.snapshots / INCOMING)
            await asyncio.to_thread(self._disk.fsync_dir, self._directory.path)
        if not await snapshots.save_now():
            self._retry_at_s = monotonic() + RETRY_SECONDS

    def _is_gone(self) -> bool:
        first_index = self._wal.active_first_index
        try:
            segments, _ = list_segments(self._directory.wal, self._disk)
        except DiskFailed as error:
            return error.errno == ENOENT
        if all(segment.first_index < first_index for segment in segments):
            return True
        with suppress(StorageError):
            meta = read_meta(self._directory.path, self._disk)
            return meta is not None and meta.salt != self._directory.salt
        return False

    def _is_deleted(self) -> bool:
        """Return whether segments of the log exist under no name any more. Blocks."""
        try:
            return sum(name.endswith(".wal") for name in os.listdir(self._folder)) < self._wal.stats.segments
        except OSError as error:
            return error.errno == ENOENT

    def _is_vacant(self) -> bool:
        """Return whether no node's directory is at the path any more, as after a move. Blocks."""
        try:
            return META not in self._disk.listdir(self._directory.path)
        except DiskFailed as error:
            return error.errno == ENOENT

    async def rescue(self, config: Config, machine: Machine, own: OwnData) -> None:
        """Write the keys to a new folder if the memory may hold their last copy, or the next start would miss them."""
        if self._checking is not None:
            self._checking.cancel()
        self._snapshots.abandon()
        if not await asyncio.to_thread(lambda: self._is_deleted() or self._is_vacant()):
            return
        try:
            own.serving_node()
            async with asyncio.timeout(PAUSED_SECONDS_MAX):
                while machine.is_paused:  # noqa: ASYNC110 - the node has stopped, so no other entry follows
                    await asyncio.sleep(PAUSE_SECONDS)
            rescue = Rescue(self._directory.path, machine.index)
            await self._write(machine, rescue.folder)
        except (RedanError, StorageError, TimeoutError) as error:
            log.error(Event.SNAPSHOT_FAILED, index=machine.index, error=str(error) or "a long write has not ended")
        else:
            advice = rescue.advice(config)
            log.warning(Event.DATA_RESCUED, directory=str(rescue.folder), index=rescue.last_index, advice=advice)

    async def _write(self, machine: Machine, folder: Path) -> None:
        """Write a snapshot into a folder that `redan restore` takes for a data directory. Raise StorageError."""
        meta, walk = meta_of(machine), machine.begin_walk()
        for name in ("wal", "snapshots"):
            await asyncio.to_thread(self._disk.make_dirs, folder / name)
        failures: list[DiskFailed] = []
        writer = SnapshotWriter(folder / "snapshots", self._disk, meta, lambda _path: None, failures.append)
        while not failures and (chunk := walk.next_slice(SLICE_KEYS)) is not None:
            await asyncio.sleep(0)
            while chunk and not failures and not writer.put(chunk):  # noqa: ASYNC110 - the writer has no event for room
                await asyncio.sleep(PAUSE_SECONDS)
        writer.finish(walk.items, walk.digest.to_bytes(8, "big"))
        await asyncio.to_thread(writer.join)
        if failures:
            raise failures[0]
        for parent in (folder, folder.parent, folder.parent.parent):
            with suppress(DiskFailed):  # the node's user need not be able to read the last one
                await asyncio.to_thread(self._disk.fsync_dir, parent)

    def close(self) -> None:
        """Stop watching."""
        if self._checking is not None:
            self._checking.cancel()
        os.close(self._folder)
