"""The session of a gRPC call or stream: submits batches of commands and collects each batch's replies in a list.

Guarantees: a batch's future completes once, with one reply per command in order, or is cancelled when the session ends.
There is one future per batch and none per command. Replies count towards the node's client memory limit
(node/client_buffers) until the next batch runs or, in a pipeline, until they are released.
Leaves to the caller: limiting the number of outstanding batches.
States: open → closed. Replies delivered after closing are dropped, so the client does not learn the outcome.
"""

from __future__ import annotations

from asyncio import AbstractEventLoop, Future
from collections.abc import Callable
from math import inf
from typing import Final

from kvservice.dispatch.connections import Connections
from kvservice.errors import DeadlinePassed
from kvservice.grpc.commands import known
from kvservice.grpc.unsent import SHORT_BYTES_MAX
from kvservice.protocol.collecting_session import CollectingSession
from kvservice.protocol.reply import Reply
from kvservice.protocol.reply_size import memory_of, size_of
from kvservice.protocol.session import Forbids, Hold, Routing
from kvservice.protocol.table import Args, CommandTable
from redan.kv.v1 import kv_pb2

RESPONSE_SHARE: Final = 0.1
"""The share of a call's timeout that is reserved for the response to reach the client."""
RESPONSE_SECONDS_MAX: Final = 0.1
"""The upper bound on that reserve."""
IS_STALE: Final = {
    kv_pb2.READ_MODE_UNSPECIFIED: None,
    kv_pb2.READ_MODE_LINEARIZABLE: False,
    kv_pb2.READ_MODE_STALE: True,
}
"""The value of ``Session.is_stale`` for each read mode."""


def start_timeout(seconds: float) -> float:
    """Return how long a command may wait to be started, given the call's timeout.

    It is slightly less than the timeout, so that the client learns that nothing was applied before its own deadline
    ends the call.
    """
    return seconds - min(seconds * RESPONSE_SHARE, RESPONSE_SECONDS_MAX)


def check_select(forbids: Forbids | None, table: CommandTable, database: int) -> None:
    """Raise NoPermission unless a user may use a database. As in Redis, any other than 0 needs SELECT."""
    if database and forbids is not None:
        error = forbids(table.by_name[b"SELECT"], [b"SELECT", b"%d" % database])
        if error is not None:
            raise error


class ApiSession(CollectingSession[Future[list[Reply]]]):
    """One unary call, or one stream with all its batches."""

    routing = Routing.RELAYED

    def __init__(self, connections: Connections, address: str, loop: AbstractEventLoop) -> None:
        super().__init__(connections.next_session_id(), address, str(connections.config.grpc_addr.first), loop.time())
        self.protocol = 3
        self.is_trusted = True
        self._connections = connections
        self._loop = loop
        self.is_killed = False
        """Whether the session was closed from outside: by CLIENT KILL, a shutdown or a disk failure."""
        self.on_killed: Callable[[], object] = lambda: None
        self.is_evicted = False
        """Whether the session was closed because of the node's client memory limit."""
        self.is_pipeline = False
        self.kept_bytes = 0
        """Memory of the replies that have been delivered and not yet released."""
        self._kept: dict[Future[list[Reply]], int] = {}

    def end_in(self, seconds: float) -> None:
        """Set the session's deadline from the call's remaining time."""
        self.due_s = self._connections.replica.timers.now() + start_timeout(seconds)

    def select(self, database: int) -> None:
        """Set the database for later commands. No command may be pending. Raise NoPermission."""
        check_select(self.forbids, self._connections.replica.table, database)
        self.db = database

    def read_as(self, read_mode: kv_pb2.ReadMode) -> None:
        """Set the read mode for later commands. No command may be pending. Raise InvalidField."""
        self.is_stale = known(IS_STALE, read_mode, "read_mode")
        self.update_flags()

    def run(self, commands: list[Args]) -> Future[list[Reply]]:
        """Submit a non-empty list of non-empty commands, and return the future of their replies."""
        future: Future[list[Reply]] = self._loop.create_future()
        if self.is_closed:
            future.cancel()
            return future
        if self._kept and not self.is_pipeline:
            self.release(next(iter(self._kept)))
        self.waiting.append((len(commands), future))
        self._connections.submit(self, commands, None)
        if self.holds:
            self._connections.this_node.held_calls.add(self)
        if self.due_s < inf and Hold.PAUSE in self.holds:
            self._loop.call_later(self.due_s - self._connections.replica.timers.now(), self._end_hold)
        return future

    def _end_hold(self) -> None:
        """Fail a call that CLIENT PAUSE has held until its deadline."""
        if Hold.PAUSE in self.holds and len(self.waiting) == 1 and not self.has_begun:
            self.backlog.clear()
            self.waiting.popleft()[1].set_exception(DeadlinePassed())

    def complete(self, submission: Future[list[Reply]], replies: list[Reply]) -> None:
        """Complete a batch's future unless it was cancelled, and account for large replies."""
        if not submission.done():
            submission.set_result(replies)
        if self.coming_bytes or size_of(replies) > SHORT_BYTES_MAX:
            self.coming_bytes = 0
            self._kept[submission] = memory_bytes = memory_of(replies)
            self.kept_bytes += memory_bytes
            self._count_buffers()

    def release(self, submission: Future[list[Reply]]) -> None:
        """Release the memory accounted for a batch's replies, once they have been sent."""
        if submission in self._kept:
            self.kept_bytes -= self._kept.pop(submission)
            self._count_buffers()

    def count_coming(self, size_bytes: int) -> None:
        """Account for part of a reply that is delivered later. The client memory limit may close the session."""
        self.coming_bytes += size_bytes
        self._count_buffers()

    def evict(self) -> None:
        """Close the session because the node's client memory limit is exceeded."""
        self.is_evicted = True
        self.close()

    def _count_buffers(self) -> None:
        self._connections.this_node.buffers.hold(self, 0 if self.is_closed else self.kept_bytes + self.coming_bytes)

    def close(self, after_replies: bool = True) -> None:
        """End the session from outside; may be called twice."""
        if not self.is_closed:
            self.is_killed = True
            self.forget()
            self.on_killed()

    def forget(self) -> None:
        """Close the session and cancel its outstanding batches."""
        self.is_closed = True
        self.due_s = 0.0
        for _count, future in self.waiting:
            future.cancel()
        self.waiting.clear()
        self.collected.clear()
        if self._kept or self.coming_bytes:
            self._kept.clear()
            self._count_buffers()
        self._connections.this_node.held_calls.discard(self)
        self._connections.disconnected(self)
