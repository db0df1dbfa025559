"""The sending side of the TransferSnapshot RPC. The receiving side is replication/snapshot_receiver.

Order: newest snapshot opened → stream opened → header → the receiver's offset → chunks from there → `installed`. A
broken stream is reopened, and resumes at the offset that the receiver reports.

Guarantees: the event loop reads no file, and one chunk at a time is in memory. The file stays open throughout, so
purging it does not affect the transfer. All transfers of a node share one rate limit. If the receiver rejects a
snapshot, or it cannot be read, the local copy is verified. ``on_useless`` is called if that copy is damaged, or if no
snapshot is recent enough.
Without a limit, a transfer within one process reaches 220 MiB/s including verification, with no event-loop turn above 3
ms. At the default limit of 100 MiB/s each end uses a quarter of a core.
Leaves to the caller: cancelling `send` if the snapshot is no longer needed, retrying after a failure, and replacing a
useless snapshot, since the same peer will ask again.
Reference: Raft thesis, section 5.3.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import asynccontextmanager
from pathlib import Path
from random import getrandbits
from time import monotonic
from typing import Any, Final, NamedTuple

import grpc
from google.protobuf.message import DecodeError
from google_crc32c import value

from persistence.disk import Disk
from persistence.errors import Damaged, DataDirIncompatible, DiskFailed, StorageError
from persistence.snapshot import SnapshotMeta, SnapshotReader, list_snapshots
from redan.raft.v1 import raft_pb2
from replication.core import membership
from replication.core.messages import InstallSnapshot
from replication.peer_channel import Dialer
from replication.peer_greeting import NodeIdentity
from replication.peer_secret import Proof

TRANSFER_SNAPSHOT: Final = "/redan.raft.v1.RaftService/TransferSnapshot"
CHUNK_BYTES: Final = 512 * 1024
"""At 100 MiB/s a chunk takes 5 ms, which makes the 0.2 ms for a thread switch and a message a small overhead."""
BURST_SECONDS: Final = 0.05
"""A transfer may run ahead of its rate by so much."""
FRUITLESS_ATTEMPTS_MAX: Final = 8
"""Consecutive attempts without progress before giving up: about three seconds with their pauses."""
OPEN_ATTEMPTS_MAX: Final = 3
"""A snapshot can be purged between the listing and the opening; then a newer one is there."""
STATUS_SECONDS: Final = 0.5
"""How long to wait for a refusal after a failed write. If there is one, it was sent before the write failed."""
INSTALL_SECONDS: Final = 600.0
"""For reading 60 GB again at 100 MB/s: the receiver checks the whole file."""

RawStream = grpc.aio.StreamStreamCall[bytes, bytes]


class TransferFailed(Exception):  # noqa: N818 -- it says what happened
    """The snapshot could not be sent; the text is for an operator."""


class NoSnapshot(TransferFailed):
    """No local snapshot is recent enough."""


class RateLimit:
    """A byte rate limit shared by several transfers."""

    def __init__(self, bytes_per_second: int) -> None:
        # 0 = no limit.
        self.bytes_per_second = bytes_per_second
        self._free_at = 0.0

    async def take(self, count: int) -> None:
        """Wait until ``count`` bytes may be sent."""
        if not self.bytes_per_second:
            return
        now = monotonic()
        self._free_at = max(self._free_at, now - BURST_SECONDS) + count / self.bytes_per_second
        if self._free_at > now:
            await asyncio.sleep(self._free_at - now)


class OpenSnapshot(NamedTuple):
    """A snapshot that is held open."""

    path: Path
    handle: int
    size_bytes: int
    meta: SnapshotMeta
    transfer_id: int


def open_newest(directory: Path, disk: Disk, least_index: int) -> OpenSnapshot:
    """Open the newest snapshot. Blocks. Raise NoSnapshot if none reaches ``least_index``, or StorageError."""
    missing: DiskFailed | None = None
    for _ in range(OPEN_ATTEMPTS_MAX):
        found = list_snapshots(directory, disk)
        if not found or found[0].last_index < least_index:
            break
        path = found[0].path
        try:
            handle = disk.open(path, "read")
        except DiskFailed as error:
            missing = error
            continue
        try:
            with SnapshotReader.open(path, disk) as reader:
                meta = reader.meta
            return OpenSnapshot(path, handle, disk.size(handle), meta, getrandbits(64))
        except DiskFailed as error:
            missing = error
            disk.close(handle)
        except BaseException:
            disk.close(handle)
            raise
    raise NoSnapshot(f"no snapshot of index {least_index} or later can be opened: {missing or 'there is none'}")


class _Transfer:
    """One snapshot on its way to one peer."""

    def __init__(self, address: str, header: bytes, snapshot: OpenSnapshot) -> None:
        self.address = address
        self.header = header
        self.snapshot = snapshot
        self.reached = 0
        """The highest offset written to any stream. An attempt that does not raise it made no progress."""
        self.is_unreadable = False
        """A part of the file could not be read here."""

    @property
    def is_doubtful(self) -> bool:
        """Whether a failure may mean a damaged file. The receiver verifies it only after the last byte."""
        return self.is_unreadable or self.reached >= self.snapshot.size_bytes


class SnapshotSender:
    """Sends the snapshots of this node."""

    def __init__(
        self,
        directory: Path,
        disk: Disk,
        identity: NodeIdentity,
        dialer: Dialer,
        on_useless: Callable[[Path | None, str], None] = lambda _path, _reason: None,
        *,
        is_repair: bool = False,
    ) -> None:
        # is_repair: the snapshots go to diverged nodes that requested them. on_useless: called with the path and fault
        # of a damaged snapshot, or with None if there is none to send.
        self.rate = RateLimit(dialer.options.snapshot_bytes_per_second)
        self.bytes_sent = 0
        self._directory = directory
        self._disk = disk
        self._thread = ThreadPoolExecutor(max_workers=1, thread_name_prefix="snapshot-sender")
        self._identity = identity
        self._dialer = dialer
        self._on_useless = on_useless
        self._is_repair = is_repair

    async def send(self, peer: str, address: str, message: InstallSnapshot) -> None:
        """Send the newest snapshot, of ``message.last_index`` or later; return once the peer has installed it.

        Raises TransferFailed.
        """
        loop = asyncio.get_running_loop()
        least = message.last_index
        opening = loop.run_in_executor(self._thread, open_newest, self._directory, self._disk, least)
        try:
            snapshot = await asyncio.shield(opening)
        except asyncio.CancelledError:
            opening.add_done_callback(self._close_late)
            raise
        except NoSnapshot as error:
            self._on_useless(None, str(error))
            raise
        except StorageError as error:
            self._on_useless(Path(error.file) if isinstance(error, Damaged) else None, str(error))
            raise TransferFailed(str(error)) from error
        transfer = _Transfer(address, self._header(peer, message, snapshot), snapshot)
        try:
            await self._send_until_installed(transfer)
        except TransferFailed:
            if transfer.is_doubtful:
                found = await loop.run_in_executor(self._thread, self._damage_of, snapshot.path)
                if found is not None:
                    self._on_useless(snapshot.path, str(found))
            raise
        finally:
            # Close in the thread, after any read that is still running there after a cancellation.
            self._thread.submit(self._disk.close, snapshot.handle)

    def _close_late(self, opening: asyncio.Future[OpenSnapshot]) -> None:
        if not opening.cancelled() and opening.exception() is None:
            self._disk.close(opening.result().handle)

    def stop(self) -> None:
        """Let the thread end; call it after the last `send` has ended."""
        self._thread.shutdown(wait=False)

    async def _send_until_installed(self, transfer: _Transfer) -> None:
        options = self._dialer.options
        furthest = fruitless = 0
        delay = options.retry_seconds_min
        while True:
            try:
                async with self._stream(transfer.address) as (call, proof):
                    await self._send_once(call, proof, transfer)
                return
            except (grpc.aio.AioRpcError, asyncio.InvalidStateError, TimeoutError, OSError) as error:
                reason = _text(error)
                if isinstance(error, grpc.aio.AioRpcError) and error.code() in _FINAL:
                    raise TransferFailed(reason) from error
            if transfer.reached > furthest:
                furthest, fruitless, delay = transfer.reached, 0, options.retry_seconds_min
            else:
                fruitless, delay = fruitless + 1, min(2 * delay, options.retry_seconds_max)
            if fruitless >= FRUITLESS_ATTEMPTS_MAX:
                raise TransferFailed(reason)
            await asyncio.sleep(delay)

    @asynccontextmanager
    async def _stream(self, address: str) -> AsyncIterator[tuple[RawStream, Proof]]:
        channel = await self._dialer.channel(address)
        try:
            proof = await self._dialer.proof(channel, self._dialer.options.greeting_seconds_max)
            yield channel.stream_stream(TRANSFER_SNAPSHOT)(metadata=proof.metadata), proof
        finally:
            await channel.close()

    async def _send_once(self, call: RawStream, proof: Proof, transfer: _Transfer) -> None:
        """Send what the receiver lacks. Raise AioRpcError, InvalidStateError, TimeoutError, OSError if it breaks."""
        async with asyncio.timeout(self._dialer.options.greeting_seconds_max):
            await call.write(transfer.header)
            response = await _response(call)
            await proof.check(call)
        # A response before the end is a refusal. Read while writing, or a failing write would hide it.
        answer = asyncio.ensure_future(_response(call))
        try:
            await self._send_chunks(call, transfer, response.offset, answer)
            if not response.installed:
                async with asyncio.timeout(INSTALL_SECONDS):
                    await asyncio.shield(answer)
        except grpc.aio.AioRpcError, asyncio.InvalidStateError:
            await asyncio.wait([answer], timeout=STATUS_SECONDS)
            if answer.done() and isinstance(refused := answer.exception(), TransferFailed):
                raise refused from None
            raise
        finally:
            answer.cancel()
            await asyncio.gather(answer, return_exceptions=True)

    async def _send_chunks(
        self, call: RawStream, transfer: _Transfer, offset: int, answer: asyncio.Future[Any]
    ) -> None:
        options, snapshot = self._dialer.options, transfer.snapshot
        loop = asyncio.get_running_loop()
        while offset < snapshot.size_bytes and not answer.done():
            count = min(CHUNK_BYTES, snapshot.size_bytes - offset)
            await self.rate.take(count)
            chunk = await loop.run_in_executor(self._thread, self._chunk, transfer, offset, count)
            # A receiver that accepts nothing for this long is gone, as the connection's keepalive would also show.
            async with asyncio.timeout(4 * options.keepalive_seconds):
                await call.write(chunk)
            offset += count
            self.bytes_sent += count
            transfer.reached = max(transfer.reached, offset)

    def _header(self, peer: str, message: InstallSnapshot, snapshot: OpenSnapshot) -> bytes:
        meta = snapshot.meta
        header = raft_pb2.SnapshotHeader(
            greeting=self._identity.greeting(peer),
            term=message.term,
            last_index=meta.last_index,
            last_term=meta.last_term,
            size_bytes=snapshot.size_bytes,
            transfer_id=snapshot.transfer_id,
            configuration=meta.configuration or membership.encode(message.configuration),
            is_repair=self._is_repair,
        )
        return raft_pb2.TransferSnapshotRequest(header=header).SerializeToString()

    def _damage_of(self, path: Path) -> StorageError | None:
        """Return what is wrong with a snapshot of this node; None if nothing is, or it is gone. Runs in a thread."""
        try:
            if not any(found.path == path for found in list_snapshots(self._directory, self._disk)):
                return None
            with SnapshotReader.open(path, self._disk) as reader:
                reader.verify()
        except (Damaged, DataDirIncompatible, DiskFailed) as error:
            return error
        return None

    def _chunk(self, transfer: _Transfer, offset: int, count: int) -> bytes:
        """Return a request with a piece of the file; runs in a thread. Raise OSError."""
        snapshot = transfer.snapshot
        try:
            content = self._disk.pread(snapshot.handle, count, offset)
        except DiskFailed as error:
            transfer.is_unreadable = True
            raise OSError(str(error)) from error
        if len(content) < count:
            transfer.is_unreadable = True
            raise OSError(f"{snapshot.path} ends at offset {offset + len(content)}, it had {snapshot.size_bytes} bytes")
        chunk = raft_pb2.SnapshotChunk(offset=offset, content=content, crc32c=value(content))
        return raft_pb2.TransferSnapshotRequest(chunk=chunk).SerializeToString()


_FINAL: Final = (
    grpc.StatusCode.UNAUTHENTICATED,
    grpc.StatusCode.FAILED_PRECONDITION,
    grpc.StatusCode.INVALID_ARGUMENT,
    grpc.StatusCode.UNIMPLEMENTED,
    grpc.StatusCode.DATA_LOSS,
)
"""Status codes that a retry would not change."""


async def _response(call: RawStream) -> raft_pb2.TransferSnapshotResponse:
    """Return the receiver's next answer. Raise TransferFailed for a refusal, OSError if the stream ends without one."""
    raw: object = await call.read()
    if not isinstance(raw, bytes):
        raise OSError("the receiver ended the transfer")
    try:
        response = raft_pb2.TransferSnapshotResponse.FromString(raw)
    except DecodeError as error:
        raise OSError("the answer is not a redan.raft.v1.TransferSnapshotResponse") from error
    if response.refusal:
        raise TransferFailed(response.refusal)
    return response


def _text(error: Exception) -> str:
    if isinstance(error, grpc.aio.AioRpcError):
        return f"{error.code().name}: {error.details()}"
    return str(error) or type(error).__name__
