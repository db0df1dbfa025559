"""This node's calls that wait for a lock.

A call goes into the log under a unique name. Its outcome is decided by the log too, so this node answers the call as it
applies entries, and a failover only delays it::

    sent ── lock is free, or held by the same lease ──► answered with the fencing token
      ├── refused ──► answered
      ├── outcome unknown ──► sent again, which is harmless with the same lease and name
      └── queued ──┬── it gets the lock ──► answered with the fencing token
                   ├── its lease ends ──► answered with LEASE_NOT_FOUND
                   └── it times out, its client disconnects, or the node stops ──► an entry takes it out of the queue

If the lock is granted after the call has ended, the lease keeps it. By then the client may have retried on another node
and received the same token, so releasing the lock would take it from a client that believes it holds it. A client that
no longer wants the lock calls Unlock, or lets the lease expire.

A delayed entry may be applied after its call has ended. Its place in the queue then lasts until its lease ends.

Guarantees: a call is answered once. Waiting calls are not polled.
Leaves to the caller: the timeout (``Pending.give_up``).
"""

from __future__ import annotations

from functools import partial
from typing import Final

from kvservice.commands.internal.locks import LEAVE, LOCK
from kvservice.dispatch.execution.runner import Runner
from kvservice.dispatch.internal_client import InternalClient, InternalSession
from kvservice.dispatch.status import ReplicaStatus, Timers, UniqueIds
from kvservice.errors import NotAppliedError, OutcomeUnknownError, RedanError, ShuttingDown
from kvservice.protocol.reply import ErrorReply, Pending, Reply
from kvservice.protocol.session import Session
from kvservice.protocol.table import Args
from kvservice.state_machine.tables.blocked_clients import WAITS
from kvservice.state_machine.tables.leases import LeaseTable

RETRY_SECONDS: Final = 0.05
"""The delay before a failed command is sent again. Without a leader, each attempt also waits for one."""


class LockCall:
    """One call that wants a lock for a lease."""

    __slots__ = (
        "final_reply", "has_left", "is_doubtful", "is_in_log", "is_outdated", "lease", "lock", "name", "pending",
        "request", "session",
    )  # fmt: skip

    def __init__(self, session: Session, name: bytes, lock: bytes, lease: bytes) -> None:
        self.session = session
        self.name = name
        self.lock = lock
        self.lease = lease
        self.pending = Pending(is_timed=True)
        self.request: InternalSession | None = None
        """The session of the latest attempt."""
        self.is_in_log = False
        """Whether the call is known to be in the lock's queue."""
        self.is_doubtful = False
        """Whether the call may be in the queue, because the outcome of an attempt was unknown."""
        self.is_outdated = False
        """Whether a snapshot was installed since the attempt. The skipped entries may have granted the lock."""
        self.has_left = False
        """Whether the call has timed out or was cancelled."""
        self.final_reply: Reply = 0
        """The reply in that case, unless its lease holds the lock by then."""

    def command(self, name: bytes) -> Args:
        """Return the internal command of this name for the call."""
        return [name, self.lock, self.lease, self.name]


class LockCalls:
    """Sends the lock calls of this node's clients, and answers them from the log."""

    def __init__(
        self, runner: Runner, status: ReplicaStatus, ids: UniqueIds, timers: Timers, internal: InternalClient
    ) -> None:
        self._runner = runner
        self._status = status
        self._ids = ids
        self._timers = timers
        self._internal = internal
        self._calls: dict[bytes, LockCall] = {}
        self._by_session: dict[Session, LockCall] = {}
        self._table = runner.machine.tables.of(LeaseTable)
        self._table.locks.on_end = self._ended
        self._table.on_taken = self._snapshot_installed

    def wait(self, session: Session, lock: bytes, lease: bytes) -> Pending:
        """Acquire a lock for a lease, waiting in the lock's queue if necessary."""
        call = LockCall(session, self._ids.new_name(), lock, lease)
        self._calls[call.name] = self._by_session[session] = call
        call.pending.give_up = partial(self._leave, call)
        self._send(call)
        return call.pending

    def disconnected(self, session: Session) -> None:
        """Cancel the call of a session, if it has one."""
        if (call := self._by_session.get(session)) is not None:
            self._leave(call)

    def end_all(self, error: RedanError | None = None) -> None:
        """Cancel all calls, because the node is about to stop, or to refuse commands with ``error``."""
        for call in [*self._calls.values()]:
            call.final_reply = ErrorReply(error or ShuttingDown())
            self._leave(call)

    def _send(self, call: LockCall) -> None:
        call.is_outdated = False
        call.request = self._internal.new_session(0)
        self._internal.ask(0, [call.command(LOCK)], partial(self._leader_replied, call), call.request)

    def _leader_replied(self, call: LockCall, replies: list[Reply]) -> None:
        """Take the leader's reply, unless this node's own log has answered the call already."""
        [reply] = replies
        if call.name not in self._calls:
            return
        if reply == WAITS and call.is_outdated:
            call.is_doubtful = True
            self._retry(call)
        elif reply == WAITS:
            call.is_in_log = True
            if call.has_left:
                self._dequeue(call)
        elif isinstance(reply, ErrorReply) and self._may_be_queued(call, reply.cause):
            call.is_doubtful = True
            self._timers.after(RETRY_SECONDS, partial(self._retry, call))
        else:
            self._answer(call.name, reply)

    def _may_be_queued(self, call: LockCall, error: RedanError) -> bool:
        """Return whether a call may be in the queue despite an error, through this attempt or an earlier one."""
        return isinstance(error, OutcomeUnknownError) or (call.is_doubtful and isinstance(error, NotAppliedError))

    def _retry(self, call: LockCall) -> None:
        if call.name in self._calls:
            (self._dequeue if call.has_left else self._send)(call)

    def _leave(self, call: LockCall) -> None:
        """Cancel a call. If an attempt is in flight, ``_leader_replied`` finishes the cancellation."""
        if not call.has_left:
            call.has_left = True
            if call.is_in_log:
                self._dequeue(call)
            elif call.request is not None:
                # An attempt that is still waiting for a leader is now past its deadline, and will not be sent.
                call.request.due_s = 0.0

    def _dequeue(self, call: LockCall) -> None:
        """Take a call out of the queue. The reply says whether its lease holds the lock by now."""

        def answered(replies: list[Reply]) -> None:
            if isinstance(replies[0], ErrorReply) and self._status.refusal is None:
                self._timers.after(RETRY_SECONDS, partial(self._retry, call))
            else:
                # A node that is stopping does not retry. The error makes its client retry elsewhere.
                self._answer(call.name, replies[0] or call.final_reply)

        self._internal.ask(0, [call.command(LEAVE)], answered)

    # -- what applied entries report ----------------------------------------------------------------------------------

    def _ended(self, name: bytes, reply: Reply) -> None:
        """Take the reply to a call that has left the queue. The table reports the calls of all nodes."""
        call = self._calls.get(name)
        # For a cancelled call, 0 is the effect of its own LEAVE, and ``_dequeue`` answers it.
        if call is not None and not (call.has_left and reply == 0):
            self._answer(name, reply)

    def _answer(self, name: bytes, reply: Reply) -> None:
        call = self._calls.pop(name, None)
        if call is not None:
            del self._by_session[call.session]
            if not isinstance(reply, ErrorReply):
                self._runner.write_answered(None)
            call.pending.resolve(reply)

    def _snapshot_installed(self) -> None:
        """Retry the calls that left the queue in entries which this node has skipped."""
        for name, call in self._calls.items():
            call.is_outdated = True
            if call.is_in_log and not call.has_left and not self._table.locks.is_waiting(name):
                call.is_in_log = False
                call.is_doubtful = True
                self._timers.after(0, partial(self._retry, call))
