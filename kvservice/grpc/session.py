"""The caller behind a gRPC call or stream: submits batches of commands and gets their replies as one list each.

Guarantees: a batch's future ends once, with exactly one reply for each of its commands, in order; or it is cancelled
when the session ends. One future for a batch, nothing for a command. Replies count in the node's budget
(node/client_buffers) until the next batch is run, in a pipeline until they are released.
Leaves to the caller: bounding how many batches wait.
States: open → closed, for good; what is delivered after that is dropped, and its outcome is unknown to the client.
"""

from __future__ import annotations

from asyncio import AbstractEventLoop, Future
from collections.abc import Callable
from math import inf
from typing import Final

from kvservice.dispatch.service import Service
from kvservice.errors import DeadlinePassed
from kvservice.grpc.commands import known
from kvservice.grpc.unsent import SHORT_BYTES_MAX
from kvservice.protocol.collecting_session import CollectingSession
from kvservice.protocol.reply import Reply
from kvservice.protocol.reply_size import memory_of, size_of
from kvservice.protocol.table import Args
from redan.kv.v1 import kv_pb2

WAY_BACK: Final = 0.1
"""This share of the time that a caller gives is left for the way of the answer,"""
WAY_BACK_SECONDS_MAX: Final = 0.1
"""and no more than this."""
IS_STALE: Final = {
    kv_pb2.READ_MODE_UNSPECIFIED: None,
    kv_pb2.READ_MODE_LINEARIZABLE: False,
    kv_pb2.READ_MODE_STALE: True,
}
"""What each read mode of a request says to the service."""


def patience(seconds: float) -> float:
    """Return how long may be waited to begin what a caller gives so many seconds for.

    It is a little less: a client ends a call by its own clock, and would not learn otherwise that nothing was done.
    """
    return seconds - min(seconds * WAY_BACK, WAY_BACK_SECONDS_MAX)


class ApiSession(CollectingSession[Future[list[Reply]]]):
    """One unary call, or one stream with all its batches."""

    def __init__(self, service: Service, address: str, loop: AbstractEventLoop) -> None:
        super().__init__(service.next_session_id(), address, str(service.config.grpc_addr.first), loop.time())
        self.protocol = 3
        self.is_trusted = True
        self._service = service
        self._loop = loop
        self.is_killed = False
        """Whether others ended the session: CLIENT KILL, a stop of the node, a failure of the disk."""
        self.on_killed: Callable[[], object] = lambda: None
        self.is_evicted = False
        """Whether it was killed because all clients together held too much."""
        self.is_pipeline = False
        self.kept_bytes = 0
        """Memory of the replies that have come and are not released."""
        self._kept: dict[Future[list[Reply]], int] = {}

    def end_in(self, seconds: float) -> None:
        """Give up after so long."""
        self.due_s = self._service.forwarder.now() + patience(seconds)

    def read_as(self, read_mode: kv_pb2.ReadMode) -> None:
        """Let reads be as fresh as a request asks, from now on; nothing may be pending. Raise InvalidField."""
        self.is_stale = known(IS_STALE, read_mode, "read_mode")
        self.look_at_state()

    def run(self, commands: list[Args]) -> Future[list[Reply]]:
        """Submit commands, at least one and each with a name, and return the future of their replies."""
        future: Future[list[Reply]] = self._loop.create_future()
        if self.is_closed:
            future.cancel()
            return future
        if self._kept and not self.is_pipeline:
            self.release(next(iter(self._kept)))
        self.waiting.append((len(commands), future))
        self._service.submit(self, commands, None)
        if self.held:
            self._service.this_node.held_calls.add(self)
        if self.held and self.due_s < inf and self._service.holds.has(self):
            self._loop.call_later(self.due_s - self._service.forwarder.now(), self._end_hold)
        return future

    def _end_hold(self) -> None:
        """Refuse what CLIENT PAUSE has held all the time."""
        if self._service.holds.has(self) and len(self.waiting) == 1 and not (self.pending or self.collected):
            self.backlog.clear()
            self.waiting.popleft()[1].set_exception(DeadlinePassed())

    def complete(self, submission: Future[list[Reply]], replies: list[Reply]) -> None:
        """End the future of a batch, unless its caller has given it up."""
        if not submission.done():
            submission.set_result(replies)
        if self.coming_bytes or size_of(replies) > SHORT_BYTES_MAX:
            self.coming_bytes = 0
            self._kept[submission] = memory_bytes = memory_of(replies)
            self.kept_bytes += memory_bytes
            self._count_buffers()

    def release(self, submission: Future[list[Reply]]) -> None:
        """Learn that the replies of a batch have been sent."""
        if submission in self._kept:
            self.kept_bytes -= self._kept.pop(submission)
            self._count_buffers()

    def count_coming(self, size_bytes: int) -> None:
        """Count a part of a reply that will be delivered later; without room the session is ended."""
        self.coming_bytes += size_bytes
        self._count_buffers()

    def evict(self) -> None:
        """End the session, because all clients together hold too much."""
        self.is_evicted = True
        self.close()

    def _count_buffers(self) -> None:
        self._service.this_node.buffers.hold(self, 0 if self.is_closed else self.kept_bytes + self.coming_bytes)

    def close(self, after_replies: bool = True) -> None:
        """End the session from outside; may be called twice."""
        if not self.is_closed:
            self.is_killed = True
            self.forget()
            self.on_killed()

    def forget(self) -> None:
        """Drop whatever waits: nobody is there to be answered."""
        self.is_closed = True
        self.due_s = 0.0
        self.backlog.clear()
        for _count, future in self.waiting:
            future.cancel()
        self.waiting.clear()
        self.collected.clear()
        if self._kept or self.coming_bytes:
            self._kept.clear()
            self._count_buffers()
        self._service.this_node.held_calls.discard(self)
        self._service.left(self)
