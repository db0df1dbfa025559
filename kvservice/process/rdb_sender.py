"""Answers the SYNC of `redis-cli --rdb` with the file that `redan export --for redis` would write.

A child process converts a new snapshot (migration/snapshot_to_rdb), so that the event loop keeps serving. The result
goes to a file without a name in the data directory, because the reply has to begin with its length.

Guarantees: the file has every write that was acknowledged before the command. One conversion runs at a time. The file
is read only as fast as the client receives it.
Leaves to the caller: checking the client's permissions.
"""

from __future__ import annotations

import asyncio
import os
import sys
from pathlib import Path
from subprocess import PIPE, Popen
from tempfile import TemporaryFile
from typing import IO, Final

from kvservice.backup.own_snapshot import POLL_SECONDS, OwnData
from kvservice.commands.internal.backups import BEGIN
from kvservice.dispatch.connections import Connections
from kvservice.dispatch.execution.divergence import Divergence
from kvservice.dispatch.internal_client import InternalClient
from kvservice.dispatch.status import ReplicaStatus
from kvservice.errors import RedanError, RequestError
from kvservice.node.this_node import ThisNode
from kvservice.protocol.reply import Encoded, ErrorReply, Pending, Reply
from kvservice.protocol.session import Session
from kvservice.settings.config import Config
from persistence.errors import StorageError

PIECE_BYTES: Final = 1024 * 1024


class RdbSender:
    """The running transfers of one node."""

    def __init__(
        self,
        config: Config,
        this_node: ThisNode,
        status: ReplicaStatus,
        client: InternalClient,
        divergence: Divergence,
        connections: Connections,
    ) -> None:
        self._config = config
        self._client = client
        self._connections = connections
        self._own = OwnData(this_node, status, divergence)
        self._converting = asyncio.Lock()
        self._tasks: set[asyncio.Task[None]] = set()

    def send(self, session: Session) -> Pending:
        """Start a transfer. The reply is the end of the file, or an error in place of all of it."""
        if self._connections.has_other_shards:
            raise RequestError("SYNC is not supported with several shards: use `redan export`")
        pending = Pending()
        task = asyncio.ensure_future(self._transfer(session, pending))
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        return pending

    async def _transfer(self, session: Session, pending: Pending) -> None:
        try:
            with TemporaryFile(dir=self._config.data_dir) as file:
                async with self._converting:
                    if not pending.is_resolved:
                        await self._convert(file)
                await _send(file, session, pending)
        except RedanError as error:
            pending.resolve(ErrorReply(error))
        except (OSError, StorageError) as error:
            pending.resolve(ErrorReply(RequestError(f"the RDB file cannot be made: {error}")))

    async def _convert(self, file: IO[bytes]) -> None:
        replies: asyncio.Queue[list[Reply]] = asyncio.Queue(1)
        self._client.ask(0, [[BEGIN]], replies.put_nowait)
        [index] = await replies.get()
        if isinstance(index, ErrorReply):
            raise index.cause
        assert isinstance(index, int)
        await self._own.wait_for_index(index)
        path = await self._own.new_snapshot()
        starting = asyncio.get_running_loop().run_in_executor(None, _start_conversion, path, file)
        try:
            child = await asyncio.shield(starting)
            complaint = (await asyncio.to_thread(child.communicate))[1].decode(errors="replace").strip()
        finally:
            (await starting).kill()
        if child.returncode:
            raise OSError(complaint.rpartition("\n")[2] or f"the conversion has ended with {child.returncode}")


def _start_conversion(path: Path, file: IO[bytes]) -> Popen[bytes]:
    """Start the child. Popen uses vfork, whereas uvloop would fork and stop the node to copy its page tables."""
    command = [sys.executable, "-P", "-m", "kvservice.migration.snapshot_to_rdb"]
    with path.open("rb") as snapshot:
        return Popen(command, stdin=snapshot, stdout=file, stderr=PIPE)


async def _send(file: IO[bytes], session: Session, pending: Pending) -> None:
    """Send a file until its end, or until ``pending`` is resolved because the client has left or the node stops."""
    size_bytes, offset = os.fstat(file.fileno()).st_size, 0
    piece = b"$%d\r\n" % size_bytes
    while not pending.is_resolved and offset < size_bytes:
        if session.output_buffer_bytes > PIECE_BYTES:
            await asyncio.sleep(POLL_SECONDS)
            continue
        session.deliver([Encoded(piece)])
        try:
            piece = await asyncio.to_thread(os.pread, file.fileno(), PIECE_BYTES, offset)
        except OSError as error:
            session.reply_failed(error)
            return
        offset += len(piece)
    if pending.is_resolved and offset:
        # The reply that has ended the wait must not be taken for the rest of the file.
        session.close(after_replies=False)
    pending.resolve(Encoded(piece))
