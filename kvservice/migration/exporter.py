"""`redan export`: asks a node for a new snapshot and converts it to an RDB or append-only file as it arrives.

Guarantees: the file is a point-in-time copy with every write acknowledged before the export began. It gets its final
name only when it is complete and synced, and only its owner can read it. Shards are read one after the other, each at a
moment of its own, while no slot moves.
Leaves to the caller: retrying if the node fails.
"""

from __future__ import annotations

import asyncio
import os
from collections.abc import Awaitable, Callable, Iterable, Iterator, Sequence
from contextlib import ExitStack, aclosing, suppress
from datetime import UTC, datetime
from functools import partial
from pathlib import Path
from shutil import copyfileobj
from tempfile import TemporaryFile, mkstemp
from typing import Final

import aiofiles

from kvservice.backup.errors import BackupError, MixedEndpointsError
from kvservice.backup.shard_sources import ShardSources, plan_of
from kvservice.backup.source import Source
from kvservice.commands.internal.shard_copies import MOVING
from kvservice.migration.display import Display
from kvservice.migration.errors import MigrationError
from kvservice.migration.rdb_reader import Refusal
from kvservice.migration.rdb_writer import Format, RdbWriter, converted
from kvservice.migration.selection import Selection
from kvservice.migration.shard_targets import Layout, holding, layout_of
from kvservice.migration.target import Target
from kvservice.rdb.versions import REDIS_7_4, REDIS_8_8, VALKEY_9
from kvservice.state_machine.shard_plan import HOME
from persistence.snapshot_copy import SnapshotParser

WRITE_BYTES: Final = 1024 * 1024
LOADED_BY: Final = {
    REDIS_7_4: "hash fields expire, so only Redis 7.4 and later load it; for Valkey, use --for valkey or --aof",
    REDIS_8_8: "its streams need Redis 8.8 or later",
    VALKEY_9: "hash fields expire, so only Valkey 9 and later load it",
}
NEEDS_JSON: Final = (
    "it has JSON documents, so only a server with a JSON module loads it: Redis 8, Redis Stack, or Valkey with "
    "valkey-json"
)


def export(
    open_sources: Callable[[], ShardSources],
    open_target: Callable[[Sequence[str], str], Target],
    path: Path,
    chosen: Format,
    display: Display,
    selection: Selection | None,
) -> int:
    """Write keys and libraries to a file; return how many were listed. Raise MigrationError, RedanError, OSError."""
    writer = write_file(open_sources, open_target, path, chosen, display, display.refusal, selection)
    moment = datetime.fromtimestamp(writer.stamp_ms / 1000, UTC)
    display.say(f"wrote {path} as of {moment:%F %T} UTC; keys: {writer.keys:,}, libraries: {writer.libraries}")
    if writer.version in LOADED_BY:
        display.say(LOADED_BY[writer.version])
    if writer.has_documents:
        display.say(NEEDS_JSON)
    return writer.reported


def write_file(
    open_sources: Callable[[], ShardSources],
    open_target: Callable[[Sequence[str], str], Target],
    path: Path,
    chosen: Format,
    display: Display,
    report: Callable[[Refusal], None],
    selection: Selection | None = None,
) -> RdbWriter:
    """Write the file of an export; return the writer, which knows its time and counts. Raise as ``export`` does."""
    handle, name = mkstemp(prefix=".redan-export-", dir=path.parent)
    try:
        with TemporaryFile(dir=path.parent) as commands, open(name, "r+b") as file, ExitStack() as hold:

            def hold_plan(layout: Layout) -> None:
                hold.enter_context(holding(hold.enter_context(open_target(*layout.nodes[HOME])), layout.plan))

            begin = partial(RdbWriter, chosen=chosen, append=commands.write, report=report, selection=selection)
            writer = asyncio.run(_write(open_sources(), hold_plan, name, begin, display))
            if selection is not None:
                selection.check("the cluster")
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
    return writer


async def _write(
    sources: ShardSources,
    hold_plan: Callable[[Layout], None],
    name: str,
    begin: Callable[[int], RdbWriter],
    display: Display,
) -> RdbWriter:
    try:
        nodes = await _nodes(sources, hold_plan)
        writer: RdbWriter | None = None
        async with aiofiles.open(name, "wb") as file:
            for source in nodes:
                await source.begin()
                writer = await _convert(source, file.write, begin if writer is None else writer.continued, display)
            assert writer is not None
            await file.write(writer.finish())
        # An unprepared cluster has no hold.
        if len(nodes) == 1 and (plan := plan_of(await nodes[0].shards())) and plan.goal.strip(bytes((HOME,))):
            raise MigrationError(MOVING)
        return writer
    finally:
        await sources.close()


async def _nodes(sources: ShardSources, hold_plan: Callable[[Layout], None]) -> list[Source]:
    """Return one node of each shard, those of shard 0 first."""
    with suppress(MixedEndpointsError):
        source = (await sources.given.find(with_members=False))[0]
        if not (await source.shards()).plan:
            return [source]
    if (layout := await layout_of(sources)) is None:
        raise MigrationError(MOVING)
    await asyncio.to_thread(hold_plan, layout)
    nodes = [sources.source_at(shard.endpoints[0]) for _number, shard in sorted(layout.nodes.items())]
    for source in nodes:
        await source.refresh()
        if source.status.cluster_id not in [shard.cluster_id for shard in layout.plan.shards]:
            raise MigrationError(f"{source.endpoint}: the address now belongs to a node of another cluster")
    return nodes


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
                    await write(writer.start())
                    advance = stack.enter_context(display.bar("exporting", item.size_bytes))
                else:
                    try:
                        # Each write is a change of thread, and a chunk may have only a few keys.
                        for content in _joined(converted(parser.feed(item), writer)):
                            await write(content)
                    except ValueError as error:
                        raise MigrationError(f"{source.endpoint}: its snapshot cannot be read: {error}") from None
                    advance(len(item))
    if not parser.is_finished:
        raise MigrationError(f"{source.endpoint}: its snapshot is incomplete")
    return writer


def _joined(pieces: Iterable[bytes]) -> Iterator[bytes]:
    joined = bytearray()
    for piece in pieces:
        joined += piece
        if len(joined) >= WRITE_BYTES:
            yield bytes(joined)
            joined.clear()
    yield bytes(joined)
