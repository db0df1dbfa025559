"""The steps of an export: fetch a new snapshot from a node, and convert it to an RDB file.

Guarantees: the file shows one moment, after every write that was acknowledged before the export began. It gets its name
only when it is complete and durable. Only its owner may read it.
Cost: the compressed snapshot lies beside the file until the export ends.
"""

from __future__ import annotations

import os
from collections.abc import Iterator
from datetime import UTC, datetime
from pathlib import Path
from tempfile import TemporaryDirectory

from kvservice.migration.display import Display
from kvservice.migration.errors import MigrationError
from kvservice.migration.rdb_writer import RdbWriter
from kvservice.migration.target import Target
from persistence.disk import RealDisk
from persistence.errors import StorageError
from persistence.snapshot import SnapshotReader
from persistence.snapshot_files import snapshot_path
from redan.backup.v1.backup_pb2 import ReadSnapshotResponse


def export(target: Target, path: Path, display: Display) -> None:
    """Write the cluster's keys and libraries to a file. Raise MigrationError, OSError, RedanError."""
    with TemporaryDirectory(prefix=".redan-export-", dir=path.parent) as name:
        folder = Path(name)
        snapshot, keys = target.read_snapshot(lambda responses: _fetch(responses, folder, display))
        written = folder / "dump.rdb"
        written.touch(0o600)
        try:
            with (
                SnapshotReader.open(snapshot, RealDisk()) as reader,
                written.open("wb") as file,
                display.bar("writing", keys, "keys") as advance,
            ):
                writer = RdbWriter(file, reader.meta.stamp_ms)
                for chunk in reader.chunks():
                    advance(writer.add(chunk))
                writer.finish()
                file.flush()
                os.fsync(file.fileno())
        except StorageError as error:
            raise MigrationError(f"the node's snapshot cannot be read: {error}") from None
        written.replace(path)
    moment = datetime.fromtimestamp(reader.meta.stamp_ms / 1000, UTC)
    display.say(f"wrote {path} as of {moment:%F %T} UTC; keys: {writer.keys:,}, libraries: {writer.libraries}")


def _fetch(responses: Iterator[ReadSnapshotResponse], folder: Path, display: Display) -> tuple[Path, int]:
    """Save a snapshot; return its path and its number of keys. Its own checksums are verified when it is read."""
    for response in responses:
        if response.HasField("file"):
            break
        display.status(f"taking a snapshot: {response.keys_saved:,} keys")
    described = response.file
    path = snapshot_path(folder, described.index, described.term)
    with path.open("wb") as file, display.bar("fetching", described.size_bytes) as advance:
        for response in responses:
            advance(file.write(response.content))
    return path, described.keys
