"""`redan restore`: builds the data directory of a new single-node cluster from a snapshot and the log after it.

No key is loaded, so memory use does not grow with the data. The node replays the log at its first start, as after any
restart. Three things differ from the old cluster:

- The snapshot header and the cluster metadata list only the new node, and the cluster has a new id.
- Membership changes in the log are replaced by no-op entries.
- One extra entry, in a new term, clears the state of the old cluster's clients (commands/internal/backups).

Guarantees: either the directory holds exactly the requested restore point, or no node will start on it. If a snapshot
is damaged, an older one is used with more log. The target is only read.
Leaves to the caller: loading the archive's catalog.
"""

from __future__ import annotations

import asyncio
import os
from contextlib import suppress
from itertools import takewhile
from pathlib import Path
from typing import Final, NamedTuple

import aiofiles
from msgspec.structs import replace

from kvservice.backup.archive import HEAD, Archive
from kvservice.backup.catalog import Catalog, Gap, LogFile, Moment, Snapshot, Span
from kvservice.backup.data_directory import DataDirectory
from kvservice.backup.errors import DamageError, UsageError
from kvservice.backup.report import Report
from kvservice.backup.store import open_private
from kvservice.cluster import cluster_meta as meta_format
from kvservice.cluster.index_offset import log_index, restored_cluster_id
from kvservice.cluster.settings_record import record_of_restore
from kvservice.commands.internal import shard_copies
from kvservice.commands.internal.backups import RESTORED
from kvservice.protocol.encoding import encode_command
from persistence.data_dir import SALT_BYTES, Meta, write_meta
from persistence.disk import RealDisk
from persistence.restoring import restoring
from persistence.snapshot_copy import SnapshotCopy
from persistence.snapshot_files import snapshot_path
from persistence.wal import Wal, WalOptions
from replication.core import membership
from replication.core.messages import Entry, EntryKind, HardState
from replication.storage import Storage

TOKEN: Final = 1


class Restored(NamedTuple):
    """The new cluster's id, and the last entry restored from the old cluster."""

    cluster_id: str
    last_index: int
    last_stamp_ms: int


async def restore(
    archive: Archive | DataDirectory,
    moment: Moment | None,
    path: Path,
    name: str,
    report: Report,
    seed: bytes | None = None,
) -> Restored:
    """Restore ``moment``, or else the latest point, into a directory. Raises BackupError, StorageError, OSError.

    ``seed`` is the same for the shards that are restored together (backup/shard_restoring).
    """
    wants_all = moment is None
    moment = await _as_index(archive, moment or _latest(archive.catalog))
    spans = _spans_with(archive.catalog, moment)
    for problem in archive.catalog.problems():
        report.warn(f"{problem}; this restore does not need that")
    disk, salt = RealDisk(), os.urandom(SALT_BYTES)
    # The leader records its address once there is a second member (cluster/addresses).
    alone = membership.Configuration((name,), addresses={name: ""})
    with restoring(path, disk):
        for span in spans:
            file = snapshot_path(path / "snapshots", span.snapshot.index, span.snapshot.term)
            try:
                if span.snapshot.index:
                    await _write_snapshot(archive, span.snapshot, file, membership.encode(alone), report)
                break
            except DamageError as error:
                if span is spans[-1]:
                    raise
                report.warn(f"{error}; trying an older snapshot with more log")
                await asyncio.to_thread(disk.unlink, file)
        await asyncio.to_thread(disk.fsync_dir, file.parent)
        wal, _ = await asyncio.to_thread(Wal.open, path / "wal", disk, WalOptions(), salt=salt)
        try:
            last = await _write_log(archive, span, moment, Storage(wal), report, seed)
            await asyncio.to_thread(wal.close)
        finally:
            wal.close(seal=False)
        former_id = archive.catalog.cluster_id
        cluster_id = restored_cluster_id() if seed is None else shard_copies.restored_id(former_id, seed)
        cluster_meta = meta_format.ClusterMeta(cluster_id, alone, span.snapshot.index, {name: salt.hex()}, latest=alone)
        meta = Meta(name.encode(), salt, True, meta_format.encode(cluster_meta), settings=record_of_restore())
        await asyncio.to_thread(write_meta, path, disk, meta)
    begun_index = max((snapshot.index for snapshot in archive.catalog.unfinished), default=0)
    if wants_all and begun_index > last.index:
        report.omit(f"the last backup has not finished, so this lacks {Gap(last.index + 1, begun_index)}")
    return Restored(cluster_meta.cluster_id, last.index, last.stamp_ms)


def _latest(catalog: Catalog) -> Moment:
    if catalog.recorded_index is None:
        raise DamageError(
            f"{HEAD} is missing or damaged, so the end of the backup is not known; choose it with --to-index; "
            + _restorable(catalog)
        )
    ends = [*(snapshot.index for snapshot in catalog.snapshots), *(file.last_index for file in catalog.log)]
    return Moment(max([catalog.recorded_index, *ends]))


async def _as_index(archive: Archive | DataDirectory, moment: Moment) -> Moment:
    """Return the last entry up to a time. Later timestamps may precede it, because the log's time can be set back.

    If there is none, or its file is damaged, return the time, for which the restore then names the cause.
    """
    if not moment.is_time:
        return Moment(log_index(moment.value, archive.catalog.cluster_id))
    if moment.value > archive.catalog.last_stamp_ms:
        return moment
    with suppress(DamageError):
        for span in reversed(archive.catalog.spans()):
            if moment.value > span.last_stamp_ms:
                continue
            stamps_before = [span.snapshot.stamp_ms, *(file.last_stamp_ms for file in span.log)]
            for file, before_ms in reversed([*zip(span.log, stamps_before, strict=False)]):
                if before_ms > moment.value and before_ms <= file.last_stamp_ms:
                    continue
                index = max(span.snapshot.index, file.first_index - 1) if before_ms <= moment.value else 0
                async for _file, entries in archive.read_log([file], span.snapshot.index):
                    index = max([index, *(entry.index for entry in entries if entry.stamp_ms <= moment.value)])
                if index:
                    return Moment(index)
    return moment


def _spans_with(catalog: Catalog, moment: Moment) -> list[Span]:
    """Return the spans that contain a restore point, newest snapshot first. Raise if there is none."""
    earlier = [one for one in catalog.snapshots if moment.position(one.index, one.stamp_ms) <= moment.value]
    spans = [
        span
        for span in map(catalog.span_of, reversed(earlier))
        if moment.value <= moment.position(span.last_index, span.last_stamp_ms)
    ]
    if moment.is_time and moment.value > catalog.last_stamp_ms:
        # An earlier span reaches that time only if the time was set back after it.
        spans, earlier = [], catalog.snapshots
    if spans:
        return spans
    if problems := catalog.problems():
        raise DamageError(f"{moment} cannot be restored: {'; '.join(problems)}; {_restorable(catalog)}")
    if not catalog.snapshots:
        raise UsageError("the target holds no finished backup; `redan backup` resumes one that was interrupted")
    if not earlier:
        place = "before the oldest snapshot"
    elif earlier == catalog.snapshots:
        place = "after the end of the backup (without --to-index and --to-time, all of it is restored)"
    else:
        place = "in a gap of the archived log"
    raise UsageError(f"{moment} is {place}; {_restorable(catalog)}")


def _restorable(catalog: Catalog) -> str:
    return f"restorable: {', '.join(map(str, catalog.spans())) or 'nothing'}"


async def _write_snapshot(
    archive: Archive | DataDirectory, snapshot: Snapshot, path: Path, members: bytes, report: Report
) -> None:
    copy, done = SnapshotCopy(members), 0
    async with aiofiles.open(path, "wb", opener=open_private) as file:
        async for part in archive.read_snapshot(snapshot):
            try:
                await file.write(copy.feed(part))
            except ValueError as error:
                raise DamageError(f"{snapshot.folder} cannot be read: {error}") from None
            done += len(part)
            report.progress("restoring the snapshot", done, snapshot.size_bytes, "bytes")
        if not copy.parser.is_finished:
            raise DamageError(f"{snapshot.folder} is truncated or is not a snapshot")
        await file.flush()
        await asyncio.to_thread(os.fsync, file.fileno())


async def _write_log(
    archive: Archive | DataDirectory, span: Span, moment: Moment, storage: Storage, report: Report, seed: bytes | None
) -> Entry:
    """Write the entries up to the moment and the first entry of the new cluster; return the last old entry."""
    snapshot = span.snapshot
    last = Entry(snapshot.term, snapshot.index, EntryKind.NOOP, snapshot.stamp_ms, b"")
    if snapshot.index:
        storage.restart(snapshot.index, snapshot.term)
    files = _files_up_to(span, moment)
    done, total = 0, sum(file.size_bytes for file in files)
    try:
        async for file, entries in archive.read_log(files, snapshot.index):
            wanted = [
                replace(entry, kind=EntryKind.NOOP, payload=b"") if entry.kind == EntryKind.CONFIGURATION else entry
                for entry in takewhile(lambda one: moment.position(one.index, one.stamp_ms) <= moment.value, entries)
            ]
            if wanted:
                last = wanted[-1]
                await _append(storage, None, wanted)
            done += file.size_bytes
            if total:
                report.progress("restoring the log", done, total, "bytes")
            if len(wanted) < len(entries):
                break
    except DamageError as error:
        raise DamageError(f"{error}; --to-index {last.index} restores what comes before it") from None
    commands = [[RESTORED]] if seed is None else [[RESTORED], [shard_copies.RESTORED, seed]]
    first = [
        Entry(last.term + 1, index, EntryKind.COMMANDS, last.stamp_ms, encode_command(command))
        for index, command in enumerate(commands, last.index + 1)
    ]
    await _append(storage, HardState(last.term + 1, ""), first)
    return last


def _files_up_to(span: Span, moment: Moment) -> list[LogFile]:
    """Return the log files needed for a restore point, so that damage in later files does not matter."""
    files = []
    index, stamp_ms = span.snapshot.index, span.snapshot.stamp_ms
    for file in span.log:
        if moment.position(index + 1, stamp_ms) > moment.value:
            break
        files.append(file)
        index, stamp_ms = file.last_index, file.last_stamp_ms
    return files


async def _append(storage: Storage, hard_state: HardState | None, entries: list[Entry]) -> None:
    for entry in entries:
        storage.append(hard_state, [entry], 0, TOKEN)
    writing = asyncio.ensure_future(asyncio.to_thread(storage.wal.write_queued))
    try:
        await asyncio.shield(writing)
    finally:
        # After Ctrl-C the log is closed and removed, which must wait until the writer thread is done.
        await asyncio.wait([writing])
