"""`redan export`: asks a node for a new snapshot and converts it to an RDB file as it arrives.

Guarantees: the file is a point-in-time copy with every write acknowledged before the export began. It gets its final
name only when it is complete and synced, and only its owner can read it.
Leaves to the caller: retrying if the node fails.
"""

from __future__ import annotations

import asyncio
import os
from collections.abc import Awaitable, Callable
from contextlib import ExitStack, aclosing
from datetime import UTC, datetime
from pathlib import Path
from tempfile import mkstemp

import aiofiles
import zstandard

from kvservice.backup.errors import BackupError
from kvservice.backup.source import Source, Sources
from kvservice.migration.display import Display
from kvservice.migration.errors import MigrationError
from kvservice.migration.rdb_writer import RdbWriter
from persistence.snapshot_copy import SnapshotParser
from persistence.snapshot_format import KIND_FOOTER, KIND_ZSTD


def export(sources: Sources, path: Path, display: Display) -> None:
    """Write the cluster's keys and libraries to a file. Raise MigrationError, OSError."""
    handle, name = mkstemp(prefix=".redan-export-", dir=path.parent)
    try:
        writer = asyncio.run(_write(sources, name, display))
        os.fsync(handle)
        os.replace(name, path)
    except BackupError as error:
        raise MigrationError(str(error)) from None
    finally:
        os.close(handle)
        Path(name).unlink(missing_ok=True)
    moment = datetime.fromtimestamp(writer.stamp_ms / 1000, UTC)
    display.say(f"wrote {path} as of {moment:%F %T} UTC; keys: {writer.keys:,}, libraries: {writer.libraries}")


async def _write(sources: Sources, name: str, display: Display) -> RdbWriter:
    try:
        source = (await sources.find(with_members=False))[0]
        await source.begin()
        async with aiofiles.open(name, "wb") as file:
            return await _convert(source, file.write, display)
    finally:
        await sources.close()


async def _convert(source: Source, write: Callable[[bytes], Awaitable[int]], display: Display) -> RdbWriter:
    parser = SnapshotParser()
    with ExitStack() as stack:
        async with aclosing(source.snapshot(None, 0)) as items:
            async for item in items:
                if isinstance(item, int):
                    display.status(f"taking a snapshot: {item:,} keys")
                elif not isinstance(item, bytes):
                    writer = RdbWriter(item.stamp_ms)
                    advance = stack.enter_context(display.bar("exporting", item.size_bytes))
                else:
                    try:
                        for header, stored in parser.feed(item):
                            if header.kind != KIND_FOOTER:
                                chunk = zstandard.decompress(stored) if header.kind == KIND_ZSTD else stored
                                await write(writer.convert(chunk))
                    except ValueError as error:
                        raise MigrationError(f"{source.endpoint}: its snapshot cannot be read: {error}") from None
                    advance(len(item))
    if not parser.is_finished:
        raise MigrationError(f"{source.endpoint}: its snapshot is incomplete")
    await write(writer.finish())
    return writer
