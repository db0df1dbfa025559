"""`redan export`: asks a node for a new snapshot and converts it to an RDB or append-only file as it arrives.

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
from functools import partial
from pathlib import Path
from shutil import copyfileobj
from tempfile import TemporaryFile, mkstemp
from typing import Final

import aiofiles
import zstandard

from kvservice.backup.errors import BackupError
from kvservice.backup.source import Source, Sources
from kvservice.migration.display import Display
from kvservice.migration.errors import MigrationError
from kvservice.migration.rdb_writer import Format, RdbWriter
from kvservice.rdb.versions import REDIS_7_4, REDIS_8_8, VALKEY_9
from persistence.snapshot_copy import SnapshotParser
from persistence.snapshot_format import KIND_FOOTER, KIND_ZSTD

LOADED_BY: Final = {
    REDIS_7_4: "hash fields expire, so only Redis 7.4 and later load it; for Valkey, use --for valkey or --aof",
    REDIS_8_8: "its streams need Redis 8.8 or later",
    VALKEY_9: "hash fields expire, so only Valkey 9 and later load it",
}


def export(sources: Sources, path: Path, chosen: Format, display: Display) -> int:
    """Write all keys and libraries to a file; return how many keys were listed. Raise MigrationError, OSError."""
    handle, name = mkstemp(prefix=".redan-export-", dir=path.parent)
    try:
        with TemporaryFile(dir=path.parent) as commands, open(name, "r+b") as file:
            begin = partial(RdbWriter, chosen=chosen, append=commands.write, report=display.refusal)
            writer = asyncio.run(_write(sources, name, begin, display))
            file.write(writer.header)
            file.seek(0, os.SEEK_END)
            commands.seek(0)
            copyfileobj(commands, file)
        os.fsync(handle)
        os.replace(name, path)
    except BackupError as error:
        raise MigrationError(str(error)) from None
    finally:
        os.close(handle)
        Path(name).unlink(missing_ok=True)
    moment = datetime.fromtimestamp(writer.stamp_ms / 1000, UTC)
    display.say(f"wrote {path} as of {moment:%F %T} UTC; keys: {writer.keys:,}, libraries: {writer.libraries}")
    if writer.version in LOADED_BY:
        display.say(LOADED_BY[writer.version])
    return writer.reported


async def _write(sources: Sources, name: str, begin: Callable[[int], RdbWriter], display: Display) -> RdbWriter:
    try:
        source = (await sources.find(with_members=False))[0]
        await source.begin()
        async with aiofiles.open(name, "wb") as file:
            return await _convert(source, file.write, begin, display)
    finally:
        await sources.close()


async def _convert(
    source: Source, write: Callable[[bytes], Awaitable[int]], begin: Callable[[int], RdbWriter], display: Display
) -> RdbWriter:
    parser = SnapshotParser()
    with ExitStack() as stack:
        async with aclosing(source.snapshot(None, 0)) as items:
            async for item in items:
                if isinstance(item, int):
                    display.status(f"taking a snapshot: {item:,} keys")
                elif not isinstance(item, bytes):
                    writer = begin(item.stamp_ms)
                    await write(writer.header)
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
