"""The session of a gRPC call or stream: submits batches of commands and collects each batch's replies in a list.

Guarantees: a batch's future completes once, with one reply per command in order, or is cancelled when the session ends.
There is one future per batch and none per command. Replies count towards the node's client memory limit
(node/reply_memory) until the next batch runs or, in a pipeline, until they are released.
Leaves to the caller: limiting the number of outstanding batches.
States: open → closed. Replies delivered after closing are dropped, so the client does not learn the outcome.
"""

from __future__ import annotations

from asyncio import AbstractEventLoop, Future, Task, current_task
from collections.abc import Awaitable, Callable, Generator
from functools import partial
from math import inf
from typing import Any, Final, cast

from kvservice.dispatch.connections import Connections
from kvservice.dispatch.status import Timers, UniqueIds
from kvservice.errors import DeadlinePassed, NoPermission, OutcomeUnknownError, RedanError, ReplyTooLarge
from kvservice.grpc.commands import known
from kvservice.grpc.indexed_session import IndexedSession
from kvservice.grpc.request_ids import Retry, once, owner_prefix
from kvservice.grpc.unsent import SHORT_BYTES_MAX
from kvservice.node.this_node import ThisNode
from kvservice.protocol.ordering import as_final, has_failure
from kvservice.protocol.reply import ErrorReply, Reply
from kvservice.protocol.reply_size import memory_of, size_of
from kvservice.protocol.session import Kind, Routing, Session
from kvservice.protocol.table import Args, CommandSpec
from kvservice.state_machine.machine import Machine
from redan.kv.v1 import kv_pb2

type Step = Args | Callable[["ApiSession"], Awaitable[Any]]
type Steps[Result] = Generator[Step, Any, Result]
"""Yields commands, and is sent their replies (grpc/steps)."""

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


class SessionEnded(OutcomeUnknownError):  # noqa: N818 - named like the other errors
    """The node is shutting down, or CLIENT KILL or a change of the user has ended the call."""

    reason = "SESSION_ENDED"
    default_text = "outcome: the node ended the call, and what it asked for may still be applied"


def start_timeout(seconds: float) -> float:
    """Return how long a command may wait to be started, given the call's timeout.

    It is slightly less than the timeout, so that the client learns that nothing was applied before its own deadline
    ends the call.
    """
    return seconds - min(seconds * RESPONSE_SHARE, RESPONSE_SECONDS_MAX)


def retry_of(age_ms: int, due_s: float, timers: Timers) -> Retry:
    """Describe a retry that has just arrived, and that may be started until ``due_s``."""
    return Retry(age_ms, due_s - timers.now() + RESPONSE_SECONDS_MAX, timers.wall_clock_ms())


class Submitted:
    """A batch of commands that has been submitted."""

    __slots__ = ("commands", "has_written", "index", "replies")

    def __init__(self, commands: list[Args], index: int, replies: Future[list[Reply]]) -> None:
        self.commands = commands
        """Empty once it is answered, unless the session has stopped."""
        self.index = index
        """The applied index when it was submitted. Once it is answered, the index for its response's header."""
        self.replies = replies
        self.has_written = False
        """Whether its replies are long, and it has a write. No limit on a response applies then."""


class ApiSession(IndexedSession[Submitted]):
    """One unary call, or one stream with all its batches."""

    routing = Routing.RELAYED
    kind = Kind.CALL
    only_reads = False
    """Whether the call is a stream that changes nothing, so that no outcome is in doubt when it is ended."""
    task: Task[Any] | None = None
    """The task that serves the call. It is cancelled if the session is closed from outside."""
    error_when_closed: RedanError | None = None
    """What the client gets in that case, if not SessionEnded."""
    on_complete: Callable[[], None] | None = None
    """Called when a batch has its replies, perhaps while an entry is applied. It must not raise."""
    count_taken_bytes: Callable[[], int] = int
    """Returns the response bytes that the client has taken, if the server can tell."""

    def __init__(
        self,
        machine: Machine,
        this_node: ThisNode,
        ids: UniqueIds,
        timers: Timers,
        connections: Connections,
        address: str,
        loop: AbstractEventLoop,
    ) -> None:
        self._ids = ids
        self._timers = timers
        super().__init__(machine, this_node, ids, connections, address, loop.time())
        self._loop = loop
        self.answered_index = 0
        """The header's index for the batch that was answered last; 0 if there is none."""
        self.is_killed = False
        """Whether it was closed from outside: by CLIENT KILL, a change of its user, a shutdown or a disk failure."""
        self.is_evicted = False
        """Whether the session was closed because of the node's client memory limit."""
        self.kept_bytes = 0
        """Memory of the replies that have been delivered and not yet released."""
        self._kept: dict[Future[list[Reply]], int] = {}

    def begin(self, user: bytes) -> None:
        """Take the permissions of an authenticated user, and follow their changes until ``forget``."""
        node = self._this_node
        node.permissions.represent(self, user)
        node.permissions.note_early(self)
        node.calls[self.id] = self

    def unrestricted(self) -> ApiSession:
        """Return a session with all permissions and the same deadline. The caller must ``forget`` it."""
        session = ApiSession(
            self._machine, self._this_node, self._ids, self._timers, self._connections, self.address, self._loop
        )
        session.due_s = self.due_s
        return session

    def _refusal(self, args: Args, spec: CommandSpec | None = None) -> RedanError | None:
        if self.forbids is None:
            return None
        return self.forbids(spec or self._this_node.table.spec_for(args), args)

    def check(self, *args: bytes) -> None:
        """Raise NoPermission unless the user may run a command now."""
        if (error := self._refusal(args)) is not None:
            raise error

    def require(self, refusal: Callable[[], RedanError | None]) -> None:
        """Raise what ``refusal`` returns for a restricted user, and end the call if a later change makes it refuse."""

        def recheck(session: Session) -> None:
            if (error := refusal()) is not None:
                session.revoke(error)

        if self.forbids is not None and (error := refusal()) is not None:
            raise error
        self.add_recheck(recheck)

    def require_command(self, *args: bytes) -> None:
        """Like ``require``, for the permission to run a command."""
        self.require(partial(self._refusal, args))

    def require_command_named(self, name: bytes) -> None:
        """Like ``require_command``, whatever the command's keys. The name must be that of a public command."""
        self.require(partial(self._refusal, [name], self._this_node.table.by_name[name.upper()]))

    def require_unrestricted(self, reason: str) -> None:
        """Like ``require``, for all permissions."""
        self.require(lambda: NoPermission(f"{reason}, so it needs a user with the rules +@all ~* &*"))

    def once(self, command: Args, request_id: str, field: str = "request_id", *, age_ms: int = 0) -> Args:
        """Wrap a write so that it runs once for a request id of this session's user.

        ``age_ms`` is 0 unless it is a retry. Raise InvalidField, RequestIdExpired.
        """
        # A stream's deadline is for all its batches, and says nothing about the delay of one.
        due_s = inf if self.sends_pipelines else self.due_s
        retry = retry_of(age_ms, due_s, self._timers) if age_ms else None
        return once(self._this_node.table, command, request_id, field, owner_prefix(self.user), retry)

    def end_in(self, seconds: float) -> None:
        """Set the session's deadline from the call's remaining time."""
        self.due_s = self._timers.now() + start_timeout(seconds)

    def select(self, database: int) -> None:
        """Set the database for later commands. No command may be pending. Raise NoPermission."""
        # As in Redis, any other database than 0 needs SELECT. Each batch of a pipeline names its own.
        if database:
            (self.check if self.sends_pipelines else self.require_command)(b"SELECT", b"%d" % database)
        self.db = database

    def choose(self, database: int, is_stale: bool | None) -> None:
        """Set the database and the read mode, if they differ. No command may be pending. Raise NoPermission."""
        if database != self.db:
            self.select(database)
        if is_stale is not self.is_stale:
            self.is_stale = is_stale
            self.update_flags()

    def read_as(self, read_mode: kv_pb2.ReadMode) -> None:
        """Set the read mode for later commands. No command may be pending. Raise InvalidField."""
        self.is_stale = known(IS_STALE, read_mode, "read_mode")
        self.update_flags()

    def run(self, commands: list[Args]) -> Future[list[Reply]]:
        """Submit a non-empty list of non-empty commands, and return the future of their replies."""
        return self.submit(commands).replies

    async def follow[Result](self, steps: Steps[Result]) -> Result:
        """Run the steps of a declaration in the session's database and read mode, and return their result."""
        result = None
        while True:
            try:
                step = steps.send(result)
            except StopIteration as end:
                return cast("Result", end.value)
            result = await step(self) if callable(step) else (await self.run([step]))[0]

    def submit(self, commands: list[Args]) -> Submitted:
        """Like ``run``, for a caller that has several batches outstanding and needs the index of each."""
        submitted = Submitted(commands, self._machine.finished_index, self._loop.create_future())
        if self.is_closed:
            submitted.replies.cancel()
            return submitted
        if self._kept and not self.sends_pipelines:
            self.release(next(iter(self._kept)))
        self.waiting.append((len(commands), submitted))
        self._connections.submit(self, commands, None)
        if self.due_s < inf and self.holds and not self.has_begun:
            self._loop.call_later(self.due_s - self._timers.now(), self._end_hold)
        return submitted

    def _end_hold(self) -> None:
        """Fail a call that was held back until its deadline, for whatever reason. Nothing of it has been applied."""
        if self.holds and len(self.waiting) == 1 and not self.has_begun:
            self.backlog.clear()
            self.note_failure(DeadlinePassed())
            self.waiting.popleft()[1].replies.set_exception(DeadlinePassed())

    def deliver(self, replies: list[Reply]) -> None:
        """Stop an ordered session at a temporary error."""
        if self.is_ordered and ErrorReply in map(type, replies):
            replies = [*map(as_final, replies)]
            if has_failure(replies):
                self.stop()
        super().deliver(replies)

    def complete(self, submission: Submitted, replies: list[Reply]) -> None:
        """Complete a batch's future unless it was cancelled, and account for large replies."""
        self.answered_index = submission.index = self.index_of_completed(submission.commands, submission.index)
        is_long = self.coming_bytes or size_of(replies) > SHORT_BYTES_MAX
        submission.has_written = bool(is_long) and any(map(self._this_node.table.may_write, submission.commands))
        if not self.is_stopped:
            submission.commands = []
        if not submission.replies.done():
            # A copy, because a pipeline changes the list, and whoever has delivered it may still use it.
            submission.replies.set_result(replies[:])
        if is_long:
            self.keep(submission.replies, replies)
        if self.on_complete is not None:
            self.on_complete()

    def keep(self, submission: Future[list[Reply]], replies: list[Reply]) -> None:
        """Account for replies until they are released. The client memory limit may close the session."""
        self.coming_bytes = 0
        self.keep_bytes(submission, memory_of(replies))

    def keep_bytes(self, submission: Future[list[Reply]], size_bytes: int) -> None:
        """Add to the memory that a batch holds until it is released."""
        self._kept[submission] = self._kept.get(submission, 0) + size_bytes
        self.kept_bytes += size_bytes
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

    @property
    def taken_bytes(self) -> int | None:
        """What the client has taken of its responses; None unless some wait for it to read."""
        return self.count_taken_bytes() if self.sends_pipelines and self.kept_bytes else None

    def evict(self) -> None:
        """Close the session because the node's client memory limit is exceeded."""
        self.is_evicted = True
        self.close()

    def _count_buffers(self) -> None:
        self._this_node.replies.hold(self, 0 if self.is_closed else self.kept_bytes + self.coming_bytes)

    def revoke(self, error: RedanError, /) -> None:
        """End the call because its user has lost access, unless the call is the change that has caused that."""
        if self.is_closed or (self.last_command.startswith("acl|") and not self.sends_pipelines):
            return
        text = "outcome: the user has lost access during the call, and what it asked for may still be applied"
        self.error_when_closed = error if self.only_reads else SessionEnded(text)
        # An entry is being applied, so the session's waits are ended later. It gets no reply from now on.
        self._loop.call_soon(self.forget)
        self._kill()

    def close(self, after_replies: bool = True) -> None:
        """End the session from outside; may be called twice."""
        if not self.is_closed:
            self._kill()
            self.forget()

    def error_after_kill(self) -> RedanError:
        """Return what the client gets because the session was closed from outside."""
        return ReplyTooLarge() if self.is_evicted else self.error_when_closed or SessionEnded()

    def _kill(self) -> None:
        self.is_killed = self.is_closed = True
        # A task that closes its own session would be cancelled only later, while it sends the status.
        if self.task is not None and self.task is not current_task():
            self.task.cancel()

    def forget(self) -> None:
        """Close the session and cancel its outstanding batches."""
        self.is_closed = True
        self.due_s = 0.0
        self.task, self.rechecks, self.on_complete = None, (), None
        for _count, submitted in self.waiting:
            submitted.replies.cancel()
        self.waiting.clear()
        self.collected.clear()
        if self._kept or self.coming_bytes:
            self._kept.clear()
            self._count_buffers()
        self._this_node.calls.pop(self.id, None)
        self._connections.disconnected(self)
