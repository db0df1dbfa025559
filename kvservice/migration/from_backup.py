"""Turns a backup or a data directory into an RDB file with the selected keys of one moment, for `redan import`.

Order: restore into a temporary directory (backup/restoring) → replay that (backup/replaying) → write the keys as an
export does (migration/rdb_writer).
Guarantees: the source is only read. The file has only keys, and is removed afterwards.
"""

from __future__ import annotations

import asyncio
import os
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import BinaryIO, Final

from kvservice.backup.archive import HEAD, Archive
from kvservice.backup.catalog import Moment
from kvservice.backup.data_directory import DataDirectory, is_data_directory
from kvservice.backup.errors import BackupError, UsageError
from kvservice.backup.replaying import machines_of, size_of, span_of
from kvservice.backup.report import Report
from kvservice.backup.restoring import restore
from kvservice.backup.shard_restoring import NO_COMMON_INDEX, Choice, Part, parts_in
from kvservice.backup.store import open_store
from kvservice.backup.times import format_time
from kvservice.keyspace.slots import SLOTS
from kvservice.migration import memory_estimate
from kvservice.migration.display import Display
from kvservice.migration.errors import MigrationError
from kvservice.migration.rdb_writer import Format, RdbWriter
from kvservice.migration.selection import Selection
from kvservice.settings.written_text import bare
from kvservice.state_machine.machine import Machine
from kvservice.state_machine.snapshot import SnapshotWalk
from persistence.errors import StorageError

CHUNK_KEYS: Final = 1000


def is_backup(source: str) -> bool:
    """Return whether a SOURCE names a backup or a data directory, rather than something of Redis."""
    if bare(source).lower().startswith(("s3:", "file://")):
        return True
    path = Path(os.path.expanduser(source))
    return os.path.exists(path / HEAD) or os.path.isdir(path / "snapshots") or is_data_directory(path)


@contextmanager
def rdb_file_of(
    sources: Sequence[str], moment: Moment | None, selection: Selection, report: Report, display: Display
) -> Iterator[Path]:
    """Yield the file for one backup, or for a data directory of each shard. Raise MigrationError, OSError."""
    with TemporaryDirectory(prefix="redan-import-") as name:
        path = Path(name, "keys.rdb")
        try:
            with TemporaryDirectory(dir=name) as restored, path.open("wb") as file:
                folders = asyncio.run(_restore(sources, moment, Path(restored), report, display))
                _write(folders, selection, file, report, display)
        except (BackupError, StorageError) as error:
            raise MigrationError(str(error)) from None
        selection.check("the source at that moment")
        yield path


async def _restore(
    sources: Sequence[str], moment: Moment | None, folder: Path, report: Report, display: Display
) -> list[Path]:
    parts: list[Part] = []
    for number, source in enumerate(sources):
        archive = Archive(open_store(source, os.environ))
        parts += await parts_in(archive, Choice(moment, None, False, ""), folder / str(number), report)
    if len(sources) > 1:
        cluster_ids = {part.archive.catalog.cluster_id for part in parts if isinstance(part.archive, DataDirectory)}
        if len(cluster_ids) < len(parts):
            raise UsageError("name one backup, or one data directory of each shard")
        if moment is None or not moment.is_time:
            raise UsageError(NO_COMMON_INDEX if moment else "the directories of several shards need --to-time")
    for part in parts:
        restored = await restore(part.archive, part.moment, part.path, "import", report)
        display.say(
            f"reading cluster {part.archive.catalog.cluster_id or '(unknown)'} at index {restored.last_index} "
            f"({format_time(restored.last_stamp_ms)})"
        )
    return [part.path for part in parts]


def _write(folders: list[Path], selection: Selection, file: BinaryIO, report: Report, display: Display) -> None:
    spans = [*map(span_of, folders)]
    needed = max(memory_estimate.bytes_of_snapshot(*size_of(span)) for span in spans)
    display.say(
        f"this process needs about {memory_estimate.in_mib(needed)} of memory for the snapshot, and more for the keys "
        "that the log adds"
    )
    # This format loses nothing, and has no commands to append.
    writer = RdbWriter(0, Format.REDIS, file.write, lambda _refusal: None, selection)
    file.write(writer.start())
    slots: set[int] = set()
    for machine in machines_of(spans, report):
        slots.update(_slots_of(machine))
        writer.continued(machine.clock.expired_ms)
        walk, total = SnapshotWalk(machine.databases), sum(database.key_count for database in machine.databases)
        while (chunk := walk.next_slice(CHUNK_KEYS)) is not None:
            file.write(writer.convert(chunk))
            report.progress("selecting keys", walk.items, total, "keys")
    file.write(writer.finish())
    file.seek(0)
    file.write(writer.header)
    if len(slots) < SLOTS:
        report.omit(
            f"the source has only {len(slots):,} of {SLOTS:,} slots; the keys of the others are on other shards, whose "
            "data directories can be named too"
        )


def _slots_of(machine: Machine) -> list[int]:
    """Return the slots whose keys a shard has, in its databases or its outbox. A loaded parcel adds none."""
    if not machine.index:
        return []
    shards = machine.shards
    return [*filter(shards.owns, range(SLOTS)), *(shards.outbox.slots if shards.outbox else ())]
