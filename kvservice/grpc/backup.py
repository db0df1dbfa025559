"""The gRPC backup service: streams this node's snapshots and committed log to `redan backup`.

Guarantees: only an unrestricted user is served, except by ReadShards, and a stream ends when its user loses a
permission. Only committed entries are sent. Files are read in threads, as fast as the client receives them. A snapshot
is verified before it is sent.
Leaves to the caller: decoding, admission, and mapping errors to a status (grpc/calls).
Reference: redan/backup/v1/backup.proto.
"""

from __future__ import annotations

import asyncio
import hashlib
from collections.abc import AsyncGenerator, Iterator
from functools import partial
from itertools import groupby
from pathlib import Path
from typing import Final

import aiofiles
import google_crc32c
from msgspec.structs import astuple

from kvservice.backup.own_snapshot import OwnData
from kvservice.commands.internal.backups import BEGIN, PRUNED, RECORD
from kvservice.commands.internal.shard_copies import ADOPT
from kvservice.errors import Loading, RequestError
from kvservice.grpc.backend import Backend
from kvservice.grpc.callers import is_tls
from kvservice.grpc.calls import CallContext
from kvservice.grpc.status import InvalidField
from kvservice.protocol.reply import ErrorReply, Reply
from kvservice.protocol.table import Args
from kvservice.state_machine.shard_plan import HOME, Plan
from kvservice.state_machine.tables.backups import BackupTable
from kvservice.state_machine.tables.shards import ShardTable
from persistence.disk import RealDisk
from persistence.errors import StorageError
from persistence.snapshot import SnapshotReader, snapshot_path
from redan.backup.v1 import backup_pb2
from replication.core.messages import Entry

PIECE_BYTES_MAX: Final = 1 << 20
"""Copying this much into a message blocks the event loop for less than a millisecond."""
ENTRIES_MAX: Final = 500
"""Entries per log read. Their metadata takes at most 24 KiB, under half of the smallest grpc_max_message_bytes."""
TARGET_CHARACTERS_MAX: Final = 1024
PROGRESS_SECONDS: Final = 0.5


class NotKept(RequestError):  # noqa: N818 - named like the other errors
    """This node no longer has the snapshot or the log entry that a backup asks for, or cannot read it."""

    grpc_status = "NOT_FOUND"
    reason = "NOT_KEPT"


class BackupService:
    """Implements redan.backup.v1.BackupService."""

    def __init__(self, backend: Backend, own: OwnData) -> None:
        self._backend = backend
        self._own = own

    async def begin_backup(
        self, _request: backup_pb2.BeginBackupRequest, context: CallContext
    ) -> backup_pb2.BeginBackupResponse:
        """Wait until this node has every acknowledged write."""
        self._authorize(context)
        index = await self._apply(context, [BEGIN])
        return backup_pb2.BeginBackupResponse(index=index, header=self._backend.header())

    async def read_shards(
        self, request: backup_pb2.ReadShardsRequest, context: CallContext
    ) -> backup_pb2.ReadShardsResponse:
        """Return the plan and the addresses of the shards."""
        self._own.serving_node()
        table, shard_map = self._backend.machine.tables.of(ShardTable), self._backend.this_node.shard_map
        if table.plan is None and self._backend.config.shard != HOME:
            raise Loading
        response = backup_pb2.ReadShardsResponse(shard=table.number, header=self._backend.header())
        if table.plan is None:
            return response
        has_tls = self._backend.config.grpc_tls_addr is not None and is_tls(context)
        response.plan = table.plan.encode()
        for shard in table.plan.shards:
            report = shard_map.report_of(shard.number)
            members = report.members if report is not None and report.cluster_id == shard.cluster_id else ()
            addresses = filter(None, [it.grpc_tls_address if has_tls else it.grpc_address for it in members])
            response.shards.add(cluster_id=shard.cluster_id, grpc_addresses=addresses)
        if request.with_slots:
            response.slots.extend(_slot_ranges(table))
        return response

    async def adopt_plan(
        self, request: backup_pb2.AdoptPlanRequest, context: CallContext
    ) -> backup_pb2.AdoptPlanResponse:
        """Replace the plan."""
        self._authorize(context)
        try:
            plan = [b"%d" % request.version, Plan.decode(request.plan).encode()] if request.plan else []
        except ValueError:
            raise InvalidField("plan", "is not a valid slot plan") from None
        await self._apply(context, [ADOPT, *plan])
        return backup_pb2.AdoptPlanResponse(header=self._backend.header())

    async def record_backup(
        self, request: backup_pb2.RecordBackupRequest, context: CallContext
    ) -> backup_pb2.RecordBackupResponse:
        """Record a backup in the replicated state."""
        self._authorize(context)
        if not (0 < len(request.target) <= TARGET_CHARACTERS_MAX and request.target.isprintable()):
            raise InvalidField("target", f"must have 1 to {TARGET_CHARACTERS_MAX} printable characters")
        numbers = (request.snapshot_index, request.size_bytes, request.log_index)
        await self._write(context, [RECORD, request.target.encode(), *(b"%d" % number for number in numbers)])
        machine, oldest_index = self._backend.machine, min(request.oldest_snapshot_index, request.snapshot_index)
        if machine.tables.of(BackupTable).before(request.target, oldest_index):
            await self._write(context, [PRUNED, request.target.encode(), b"%d" % oldest_index])
        return backup_pb2.RecordBackupResponse(header=self._backend.header())

    async def read_snapshot(
        self, request: backup_pb2.ReadSnapshotRequest, context: CallContext
    ) -> AsyncGenerator[backup_pb2.ReadSnapshotResponse]:
        """Stream a new snapshot, or resume an earlier one at an offset."""
        self._authorize(context)
        if request.offset > request.resume.size_bytes:
            raise InvalidField("offset", "is beyond the end of the file whose download is being resumed")
        # Raises Loading: a node that is still loading may not know its ACL users yet.
        self._own.serving_node()
        respond = partial(backup_pb2.ReadSnapshotResponse, header=self._backend.header())
        preparing = asyncio.ensure_future(self._prepare(request))
        try:
            while not (await asyncio.wait([preparing], timeout=PROGRESS_SECONDS))[0]:
                yield respond(keys_saved=self._backend.this_node.snapshots.keys_saved)
            path, described = preparing.result()
            # An open file stays readable even if a newer snapshot causes it to be deleted.
            async with aiofiles.open(path, "rb") as file:
                await file.seek(request.offset)
                yield respond(file=described)
                while content := await file.read(self._piece_bytes):
                    yield respond(content=content, crc32c=google_crc32c.value(content))
        except (OSError, StorageError) as error:
            raise NotKept(f"the snapshot cannot be read: {error}") from None
        finally:
            preparing.cancel()

    async def read_log(
        self, request: backup_pb2.ReadLogRequest, context: CallContext
    ) -> AsyncGenerator[backup_pb2.ReadLogResponse]:
        """Stream the committed entries, starting at the requested index."""
        self._authorize(context)
        if not request.first_index:
            raise InvalidField("first_index", "must be at least 1")
        index, last_index = request.first_index, self._own.readable_index()
        while index <= last_index:
            entries = await self._read(index, min(last_index, index + ENTRIES_MAX - 1))
            index += len(entries)
            for response in _responses(entries, self._piece_bytes):
                response.header.CopyFrom(self._backend.header())
                yield response

    def _authorize(self, context: CallContext) -> None:
        self._backend.session(context).require_unrestricted("a backup holds everything")

    @property
    def _piece_bytes(self) -> int:
        return min(PIECE_BYTES_MAX, self._backend.config.grpc_max_message_bytes // 2)

    async def _write(self, context: CallContext, args: Args) -> Reply:
        reply = await self._backend.one(context, 0, args)
        if isinstance(reply, ErrorReply):
            raise reply.cause
        return reply

    async def _apply(self, context: CallContext, args: Args) -> int:
        """Run a command that answers its index, and wait until this node has applied it."""
        index = await self._write(context, args)
        assert isinstance(index, int)
        await self._own.wait_for_index(index)
        return index

    async def _read(self, first_index: int, last_index: int) -> list[Entry]:
        results: asyncio.Queue[list[Entry] | StorageError] = asyncio.Queue(1)
        self._own.serving_node().reader.read(first_index, last_index, self._piece_bytes, results.put_nowait)
        found = await results.get()
        if isinstance(found, StorageError):
            raise NotKept(f"entry {first_index} can no longer be read from the log")
        return found

    async def _prepare(self, request: backup_pb2.ReadSnapshotRequest) -> tuple[Path, backup_pb2.SnapshotFile]:
        """Return the verified file that a request asks for. Raise StorageError, OSError, RedanError."""
        if request.HasField("resume"):
            path = snapshot_path(self._backend.config.data_dir / "snapshots", request.resume.index, request.resume.term)
        else:
            path = await self._own.new_snapshot()
        described = await asyncio.to_thread(_describe, path)
        if request.HasField("resume") and described != request.resume:
            raise NotKept("this node has a different snapshot file for that entry")
        return path, described


def _slot_ranges(table: ShardTable) -> Iterator[backup_pb2.SlotRange]:
    outbox, first = set(table.outbox.slots if table.outbox else ()), 0
    states = [(epoch, table.owns(slot), slot in outbox) for slot, epoch in enumerate(table.epochs)]
    for (epoch, is_owned, is_sent), run in groupby(states):
        end = first + len(list(run))
        if epoch:
            yield backup_pb2.SlotRange(first=first, last=end - 1, epoch=epoch, owned=is_owned, in_outbox=is_sent)
        first = end


def _describe(path: Path) -> backup_pb2.SnapshotFile:
    """Verify a snapshot file and return its metadata and checksum. Blocks, so call it in a thread."""
    with SnapshotReader.open(path, RealDisk()) as reader, path.open("rb") as file:
        return backup_pb2.SnapshotFile(
            index=reader.meta.last_index,
            term=reader.meta.last_term,
            stamp_ms=reader.meta.stamp_ms,
            keys=reader.verify().item_count,
            sha256=hashlib.file_digest(file, "sha256").hexdigest(),
            size_bytes=file.tell(),
        )


def _responses(entries: list[Entry], piece_bytes: int) -> Iterator[backup_pb2.ReadLogResponse]:
    """Yield entries in responses with at most ``piece_bytes`` of payload each."""
    response, size_bytes = backup_pb2.ReadLogResponse(), 0
    for term, index, kind, stamp_ms, payload in map(astuple, entries):
        for start in range(0, len(payload) or 1, piece_bytes):
            piece = payload[start : start + piece_bytes]
            if size_bytes + len(piece) > piece_bytes:
                yield response
                response, size_bytes = backup_pb2.ReadLogResponse(), 0
            size_bytes += len(piece)
            response.entries.add(
                index=index,
                term=term,
                stamp_ms=stamp_ms,
                kind=kind,
                payload=piece,
                crc32c=google_crc32c.value(piece),
                continues=start + piece_bytes < len(payload),
            )
    yield response
