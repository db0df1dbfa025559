"""This node's calls that wait for a lock: what they ask for, and what becomes of it.

A call goes into the log under a name, whoever leads. What becomes of it stands in the log as well, so it is this node's
own log that answers it, and a failover is a pause for it::

    asked ── free, or held by its lease ──► answered with the token
      ├── refused ──► answered
      ├── outcome unknown ──► asks again: for one lease and one name of a call that does no harm
      └── waits ──┬── its turn has come ──► answered with the token
                  ├── its lease has ended ──► answered with LEASE_NOT_FOUND
                  └── its time is over, its client has gone, or the node stops ──► takes its place back by an entry

A lock that came too late for a call, because that had ended, stays with its lease. The client may have asked again by
then, on another node, and have been told the same token: to let go would take from it what it believes to have. Who has
lost interest says so by Unlock, or lets the lease end.

An entry that was lost on its way may come when its call has ended. Its place in the queue then ends with its lease.

Guarantees: a call is answered once. Who waits costs nothing until something happens.
Leaves to the caller: how long to wait (``Pending.give_up``).
"""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Final

from kvservice.commands.internal.blocked_clients import WAITS
from kvservice.commands.internal.locks import LEAVE, LOCK
from kvservice.dispatch.inner_caller import InnerCaller
from kvservice.errors import NotAppliedError, OutcomeUnknownError, RedanError, ShuttingDown
from kvservice.protocol.reply import ErrorReply, Pending, Reply
from kvservice.protocol.session import Session
from kvservice.protocol.table import Args
from kvservice.state_machine.tables.leases import LeaseTable

if TYPE_CHECKING:
    from kvservice.dispatch.service import Service

RETRY_SECONDS: Final = 0.05
"""The pause after the log did not take something; without a leader each attempt waits for one besides."""


class LockCall:
    """One call."""

    __slots__ = (
        "asking", "farewell", "has_left", "is_doubtful", "is_in_log", "is_outdated", "lease", "lock", "name", "pending",
        "session",
    )  # fmt: skip

    def __init__(self, session: Session, name: bytes, lock: bytes, lease: bytes) -> None:
        self.session = session
        self.name = name
        self.lock = lock
        self.lease = lease
        self.pending = Pending(is_timed=True)
        self.asking: InnerCaller | None = None
        """Who asks for it."""
        self.is_in_log = False
        """Whether it is known to wait."""
        self.is_doubtful = False
        """Whether it may wait: the fate of a question was unknown."""
        self.is_outdated = False
        """Whether a snapshot was loaded since it asked: its turn may have come in entries that this node never saw."""
        self.has_left = False
        """Whether it wants its place no more."""
        self.farewell: Reply = 0
        """What it is answered then, if its lease does not hold the lock by that time."""

    def command(self, name: bytes) -> Args:
        """Return a command about it."""
        return [name, self.lock, self.lease, self.name]


class LockCalls:
    """Those of one node."""

    def __init__(self, service: Service) -> None:
        self._service = service
        self._calls: dict[bytes, LockCall] = {}
        self._by_session: dict[Session, LockCall] = {}
        self._table = service.machine.tables.of(LeaseTable)
        self._table.locks.on_end = self._ended
        self._table.on_taken = self._look_again

    def wait(self, session: Session, lock: bytes, lease: bytes) -> Pending:
        """Take a lock for a lease, now or when it is its turn."""
        call = LockCall(session, self._service.watching.new_name(), lock, lease)
        self._calls[call.name] = self._by_session[session] = call
        call.pending.give_up = partial(self._leave, call)
        self._ask(call)
        return call.pending

    def left(self, session: Session) -> None:
        """Learn that a client has gone."""
        if (call := self._by_session.get(session)) is not None:
            self._leave(call)

    def send_away(self, error: RedanError | None = None) -> None:
        """Let nobody wait here any more: the node is about to stop, or to refuse with ``error``."""
        for call in [*self._calls.values()]:
            call.farewell = ErrorReply(error or ShuttingDown())
            self._leave(call)

    def _ask(self, call: LockCall) -> None:
        call.is_outdated = False
        call.asking = InnerCaller(self._service, 0, partial(self._came, call))
        call.asking.ask([call.command(LOCK)])

    def _came(self, call: LockCall, replies: list[Reply]) -> None:
        """Take the leader's reply, which the log may have told already."""
        [reply] = replies
        if call.name not in self._calls:
            return
        if reply == WAITS and call.is_outdated:
            call.is_doubtful = True
            self._go_on(call)
        elif reply == WAITS:
            call.is_in_log = True
            if call.has_left:
                self._take_back(call)
        elif isinstance(reply, ErrorReply) and self._is_open(call, reply.cause):
            call.is_doubtful = True
            self._service.after(RETRY_SECONDS, partial(self._go_on, call))
        else:
            self._answer(call.name, reply)

    def _is_open(self, call: LockCall, error: RedanError) -> bool:
        """Tell whether a call may wait in the log for all that its newest error says."""
        return isinstance(error, OutcomeUnknownError) or (call.is_doubtful and isinstance(error, NotAppliedError))

    def _go_on(self, call: LockCall) -> None:
        """Ask again what the log may not have taken."""
        if call.name in self._calls:
            (self._take_back if call.has_left else self._ask)(call)

    def _leave(self, call: LockCall) -> None:
        """Let a call wait no more."""
        if not call.has_left:
            call.has_left = True
            if call.is_in_log:
                self._take_back(call)
            elif call.asking is not None:
                # What waits for a leader is not sent any more.
                call.asking.due_s = 0.0

    def _take_back(self, call: LockCall) -> None:
        """Take the place of a call back; the reply says whether its lease holds the lock by now."""

        def answered(replies: list[Reply]) -> None:
            if isinstance(replies[0], ErrorReply) and self._service.refusal is None:
                self._service.after(RETRY_SECONDS, partial(self._go_on, call))
            else:
                # A node that stops asks no more, and its clients do: the error says so.
                self._answer(call.name, replies[0] or call.farewell)

        self._service.ask(0, [call.command(LEAVE)], answered)

    # -- what the log says --------------------------------------------------------------------------------------------

    def _ended(self, name: bytes, reply: Reply) -> None:
        """Take what the log says of a call; of other nodes' calls nothing is known here."""
        call = self._calls.get(name)
        # Who has left has asked for this, and gets the reply to that.
        if call is not None and not (call.has_left and reply == 0):
            self._answer(name, reply)

    def _answer(self, name: bytes, reply: Reply) -> None:
        call = self._calls.pop(name, None)
        if call is not None:
            del self._by_session[call.session]
            if not isinstance(reply, ErrorReply):
                self._service.runner.on_write_answered(None)
            call.pending.resolve(reply)

    def _look_again(self) -> None:
        """Learn that the state was replaced, and with it perhaps what would have answered some calls."""
        for name, call in self._calls.items():
            call.is_outdated = True
            if call.is_in_log and not call.has_left and not self._table.locks.is_waiting(name):
                call.is_in_log, call.is_doubtful = False, True
                self._service.after(0, partial(self._go_on, call))
