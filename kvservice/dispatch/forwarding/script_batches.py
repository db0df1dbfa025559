"""Forwards the scripts that a follower's connections send in one turn of the event loop as a single call.

The leader then needs one session, one message and one block of replies for all of them. To the forwarder, the router
and the leader, the call is a pipeline of a ``SharedSession``, so it is ordered, retried and found in the log like any
other. Connections share a session if they have the same database and user.

Guarantees: each connection's scripts run and are answered in order.
Leaves to the caller: adding only scripts that may write, from connections whose pending calls were all added here. A
script that cannot write is forwarded alone, because it is always safe to retry.
"""

from __future__ import annotations

from typing import Final

from kvservice.dispatch.batch import Call
from kvservice.dispatch.forwarding.forwarder import Forwarder
from kvservice.dispatch.runner import Runner
from kvservice.dispatch.status import Timers, UniqueIds
from kvservice.errors import OutcomeUnknownError
from kvservice.node.acl.users import Rights
from kvservice.protocol.collecting_session import CollectingSession
from kvservice.protocol.reply import ErrorReply, Reply
from kvservice.protocol.session import Session

CALL_BYTES_MAX: Final = 32 * 1024
"""No script is added to a call of this size."""


class SharedSession(CollectingSession[list[Call]]):
    """Stands for the connections whose scripts are forwarded together."""

    is_shared = True

    def __init__(self, session_id: int, runner: Runner) -> None:
        super().__init__(session_id, "", "", 0.0)
        self._runner = runner
        self.open: list[Call] = []
        """The parts of the next call."""
        self.payload = bytearray()
        """Their RESP."""
        self._arrived_ns = 0

    def close_call(self) -> tuple[Call, bytes]:
        """Return the open parts as one pending call, and its RESP."""
        parts, payload = self.open, bytes(self.payload)
        self.open, self.payload = [], bytearray()
        # The forwarder orders a session's calls by their arrival, so no two may have the same.
        self._arrived_ns = max(parts[0].arrived_ns, self._arrived_ns + 1)
        commands, spec = [args for part in parts for args in part.commands], parts[0].specs[0]
        self.waiting.append((len(commands), parts))
        self.add_pending()
        return Call(self, self.db, [spec] * len(commands), commands, self._arrived_ns, spec), payload

    def complete(self, submission: list[Call], replies: list[Reply]) -> None:
        """Give each connection its replies. Hot path."""
        has_errors, start = ErrorReply in map(type, replies), 0
        for part in submission:
            session, own = part.session, replies[start : start + len(part.commands)]
            start += len(own)
            if has_errors and any(map(_leaves_doubt, own)):
                session.is_in_doubt = True
            self._runner.answer(part, own)


class ScriptBatches:
    """The shared sessions of one node."""

    def __init__(self, runner: Runner, forwarder: Forwarder, ids: UniqueIds, timers: Timers) -> None:
        self._runner = runner
        self._forwarder = forwarder
        self._ids = ids
        self._timers = timers
        self._rights: Rights
        self._sessions: dict[tuple[int, bytes], SharedSession] = {}
        """By database and user, which a connection cannot change while it has pending calls."""
        self._is_flush_due = False

    def attach(self, rights: Rights) -> None:
        """Accept the node's users, which are built later."""
        self._rights = rights

    @property
    def calls_open(self) -> int:
        """The number of calls that have not been handed to the forwarder yet."""
        return sum(len(shared.open) for shared in self._sessions.values())

    def add(self, call: Call, payload: bytes) -> None:
        """Take a call that is counted as pending, and its RESP. Hot path."""
        key = call.db, call.session.user
        shared = self._sessions.get(key)
        if shared is None:
            shared = self._sessions[key] = SharedSession(self._ids.next_session_id(), self._runner)
            shared.db, shared.user = key
        if shared.open and (shared.open[0].spec is not call.spec or len(shared.payload) >= CALL_BYTES_MAX):
            self._forward(shared)
        shared.open.append(call)
        shared.payload += payload
        if not self._is_flush_due:
            self._is_flush_due = True
            self._timers.soon(self._flush)

    def _flush(self) -> None:
        self._is_flush_due = False
        for key, shared in [*self._sessions.items()]:
            if shared.open:
                self._forward(shared)
            elif not shared.waiting:
                del self._sessions[key]

    def _forward(self, shared: SharedSession) -> None:
        self._rights.represent(shared, shared.user)
        self._forwarder.take(*shared.close_call())


def clients_of(session: Session) -> list[Session]:
    """Return the sessions for which a shared one awaits replies, or else the session itself."""
    if not isinstance(session, SharedSession):
        return [session]
    return [part.session for _count, parts in session.waiting for part in parts]


def _leaves_doubt(reply: Reply) -> bool:
    return type(reply) is ErrorReply and isinstance(reply.cause, OutcomeUnknownError)
