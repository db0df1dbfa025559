"""Presents a node's data directory as a backup, so that `redan restore` reads both in the same way.

Guarantees: the directory is only read. If damage has cost entries, a restore must name a point before them.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path

import aiofiles

from kvservice.backup.archive import HEAD, PART_BYTES
from kvservice.backup.catalog import Catalog, LogFile, Snapshot, Span
from kvservice.backup.errors import DamageError
from kvservice.cluster import cluster_meta as meta_format
from kvservice.cluster.intact_data import find_intact_data
from persistence.data_dir import META, RESTORING, read_meta
from persistence.disk import RealDisk
from persistence.errors import Damaged
from replication.core.messages import Entry


def is_data_directory(path: Path) -> bool:
    """Return whether a path is a node's directory rather than a backup target. Blocks."""
    return ((path / "wal").is_dir() or (path / META).exists()) and not (path / HEAD).exists()


@dataclass
class _Catalog(Catalog):
    """A node's log may not continue all of its snapshots, whatever their indexes, so each has its own part of it."""

    log_after: dict[Snapshot, list[LogFile]] = field(default_factory=dict)

    def span_of(self, snapshot: Snapshot) -> Span:
        return Span(snapshot, self.log_after.get(snapshot, []))

    def problems(self) -> list[str]:
        return self.damage


class DataDirectory:
    """The reading methods of `Archive`. A snapshot of index 0 stands for the empty state before the first entry."""

    def __init__(self, path: Path) -> None:
        """Read the directory. Blocks; raises DamageError, StorageError, OSError."""
        if (path / RESTORING).exists():
            raise DamageError(f"{path} holds a restore that did not finish")
        disk, salt = RealDisk(), None
        catalog = self.catalog = _Catalog()
        with suppress(Damaged, ValueError):
            if (meta := read_meta(path, disk)) is not None:
                salt = meta.salt
                catalog.cluster_id = meta_format.decode(meta.cluster_meta).cluster_id
        intact = find_intact_data(path, disk, salt)
        if not intact.spans:
            raise DamageError(f"{path} has no data to restore: {intact.loss or 'it is empty'}")
        catalog.recorded_index = intact.written_index
        catalog.damage = [intact.loss] if intact.loss else []
        self._spans = {span.snapshot.last_index: span for span in intact.spans}
        for index, span in self._spans.items():
            size_bytes = span.snapshot_file.stat().st_size if span.snapshot_file else 0
            snapshot = Snapshot(index, span.snapshot.last_term, span.snapshot.stamp_ms, 0, size_bytes, "")
            catalog.snapshots.append(snapshot)
            if span.entries is not None:
                log = LogFile(index + 1, span.last_index, span.entries.last_stamp_ms, str(span.log.path), 0)
                catalog.log_after[snapshot] = [log]

    async def read_snapshot(self, snapshot: Snapshot) -> AsyncIterator[bytes]:
        """Yield a snapshot's file in parts."""
        path = self._spans[snapshot.index].snapshot_file
        assert path is not None
        async with aiofiles.open(path, "rb") as file:
            while part := await file.read(PART_BYTES):
                yield part

    async def read_log(self, files: Sequence[LogFile], after_index: int) -> AsyncIterator[tuple[LogFile, list[Entry]]]:
        """Yield the entries that follow the snapshot of ``after_index``, in batches."""
        for file in files:
            batches = self._spans[after_index].batches()
            while batch := await asyncio.to_thread(next, batches, None):
                yield file, batch
