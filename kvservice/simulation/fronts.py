"""Serves simulated clients through the real gateway and its compiled front, over pairs of sockets.

These clients learn only what RESP tells: an error is classified by its prefix, as docs/guides/guarantees.md says.

Guarantees: a run still depends only on its seed, because the sockets are written and read within the simulated events.
Leaves to the caller: calling ``settle`` after each event of the process, and ``close`` at its end.
"""

from __future__ import annotations

import select
import socket
from collections.abc import Callable
from contextlib import suppress
from typing import Any, Final, cast

from kvservice.errors import (
    Moved,
    NotAppliedError,
    OutcomeUnknownError,
    ReadOnly,
    RedanError,
    RequestError,
    TransactionAborted,
)
from kvservice.gateway.connection import Connection
from kvservice.gateway.outbox import Outbox
from kvservice.protocol.limits import Limits
from kvservice.protocol.reply import NULL_ARRAY, ErrorReply, Reply, Status
from kvservice.simulation.clients import Client, ClientSession
from kvservice.simulation.document_clients import DocumentClient
from kvservice.simulation.queues import Pusher, Taker, Worker
from kvservice.simulation.safe_queues import Canceller, JobPusher, Listener, Mover
from kvservice.simulation.scripters import Scripter
from kvservice.simulation.shared_connections import SharedConnection
from kvservice.simulation.state import ENDLESS_NS, SimulatedState
from kvservice.simulation.transactors import Transactor
from kvservice.simulation.waiting_clients import WaitingWorker

RESP_CLIENTS: Final = (
    Client,
    Transactor,
    Scripter,
    Pusher,
    Taker,
    Worker,
    WaitingWorker,
    JobPusher,
    Mover,
    Listener,
    Canceller,
    SharedConnection,
    DocumentClient,
)
"""The clients that send only public commands, and need no more of a reply than RESP2 keeps."""
ERRORS: Final[dict[str, type[RedanError]]] = {
    "UNKNOWN": OutcomeUnknownError, "EXECABORT": TransactionAborted, "MOVED": Moved, "READONLY": ReadOnly,
    **dict.fromkeys(("CLUSTERDOWN", "TRYAGAIN", "LOADING", "OOM", "BUSY"), NotAppliedError),
}  # fmt: skip
TOO_NEW: Final = "needs every member of the cluster to run a newer version"
READ_BYTES: Final = 1 << 20


class _Socket(socket.socket):
    """A socket that closes without a warning when its run is dropped."""

    def __del__(self) -> None:
        self.close()


class FrontSession(ClientSession):
    """The client's end of a connection."""

    def __init__(self, connection: Connection, client: Client, incarnation: int) -> None:
        super().__init__(connection.id, client, incarnation)
        self.connection = connection
        self.socket, self.served = (_Socket(fileno=end.detach()) for end in socket.socketpair())
        self.socket.setblocking(False)
        self.served.setblocking(False)
        self.unread = b""
        self.unanswered = 0
        self.has_sent = False


class SimulatedFront:
    """The RESP gateway of one simulated process. It also stands in for the gateway's event loop."""

    def __init__(self, state: SimulatedState, count: Callable[[str], None]) -> None:
        self._state = state
        self._timers = timers = state.replica.timers
        self.call_soon, self.call_later, self.time = timers.soon, timers.after, timers.now
        self._poller = select.poll()
        self._is_closed = False
        self._sessions: dict[int, FrontSession] = {}
        """By the descriptor of the client's end."""
        self._poll: Callable[[], None]
        self._is_poll_due = False
        self._limits, self._outbox = Limits(), Outbox(timers.soon)
        self._gate = state.new_gate(self._limits, cast("Any", self))
        self._gate.poll_ns_max = ENDLESS_NS
        self._gate.report_every_part()
        self._gate.config_changed()
        self.check_invariants = self._gate.check_invariants
        state.replica.runner.on_answered.append(self._flush)
        router, enqueue = state.replica.router, state.replica.router.enqueue_command_batch

        def count_and_enqueue(commands: Any) -> None:
            count("command batches of followers" if router.is_forwarding else "command batches of leaders")
            enqueue(commands)

        def count_and_add(shared: Any, group: Any, arrived_ns: int) -> None:
            count("script groups of followers" if router.is_forwarding else "script groups of leaders")
            add(shared, group, arrived_ns)

        add = state.replica.shared_calls.add
        router.enqueue_command_batch = count_and_enqueue  # type: ignore[method-assign]
        state.replica.shared_calls.add = count_and_add  # type: ignore[method-assign]

    def add_reader(self, descriptor: int, poll: Callable[[], None]) -> None:
        """Watch the gateway's descriptor, as an event loop does."""
        self._poller.register(descriptor, select.POLLIN)
        self._poll = poll

    def call_exception_handler(self, context: dict[str, Any]) -> None:
        """Fail the run."""
        raise context["exception"]

    def _flush(self) -> None:
        self._outbox.flush()
        self._gate.flush()

    def open_session(self, client: Client, incarnation: int) -> FrontSession:
        """Accept a connection."""
        connection = self._state.new_connection(Connection, self._limits, cast("Any", self), self._outbox)
        session = FrontSession(connection, client, incarnation)
        self._gate.connect(session.served, connection)
        self._sessions[session.socket.fileno()] = session
        self._poller.register(session.socket, select.POLLIN)
        return session

    def send(self, session: FrontSession, data: bytes) -> None:
        """Let bytes arrive on a connection."""
        if not session.has_sent:
            session.has_sent, session.connection.db, session.connection.routing = True, session.db, session.routing
        session.unanswered += len(session.parser.feed(data).commands)
        # The node may have closed the connection.
        with suppress(OSError):
            session.socket.sendall(data)

    def leave(self, session: FrontSession) -> None:
        """Let the end of the input arrive. The replies that the node still sends count as delivered."""
        with suppress(OSError):
            session.socket.shutdown(socket.SHUT_WR)

    def unanswered(self) -> list[str]:
        """Return the clients that wait for a reply and are not blocked."""
        self._state.replica.blocked.adopt_all()
        return [each.client.name for each in self._sessions.values() if each.unanswered and not each.connection.awaited]

    def settle(self) -> None:
        """Pass on what the node has written, and schedule a poll if it has input."""
        if self._is_closed:
            return
        ready = [self._sessions.get(descriptor) for descriptor, _events in self._poller.poll(0)]
        if None in ready and not self._is_poll_due:
            self._is_poll_due = True
            self._timers.soon(self._run_poll)
        for session in sorted(filter(None, ready), key=lambda each: each.id):
            self._receive(session)

    def _run_poll(self) -> None:
        self._is_poll_due = False
        self._poll()

    def _receive(self, session: FrontSession) -> None:
        data = b""
        with suppress(ConnectionResetError):
            data = session.socket.recv(READ_BYTES)
        if not data:
            del self._sessions[session.socket.fileno()]
            self._poller.unregister(session.socket)
            session.socket.close()
            session.close()
            return
        replies, session.unread = replies_in(session.unread + data)
        session.unanswered -= len(replies)
        if replies:
            session.client.on_replies_sent(session, replies)

    def close(self) -> None:
        """Pass on what the node has written before its end, and close all sockets."""
        self._is_poll_due = True
        self.settle()
        self._is_closed = True
        for session in self._sessions.values():
            session.socket.close()
            session.served.close()
        self._sessions.clear()


def replies_in(data: bytes) -> tuple[list[Reply], bytes]:
    """Return the complete RESP2 replies at the start of some bytes, and the rest."""
    replies: list[Reply] = []
    at = 0
    with suppress(EOFError):
        while at < len(data):
            reply, at = _reply_at(data, at)
            replies.append(reply)
    return replies, data[at:]


def _reply_at(data: bytes, start: int) -> tuple[Reply, int]:
    """Return a reply and the position after it. Raise EOFError if it is incomplete."""
    end = data.find(b"\r\n", start)
    if end < 0:
        raise EOFError
    kind, line, at = data[start : start + 1], data[start + 1 : end], end + 2
    if kind in b"+-":
        return (Status(line) if kind == b"+" else ErrorReply(_error_of(line.decode()))), at
    number = int(line)
    if kind == b":" or number < 0:
        return (number if kind == b":" else None if kind == b"$" else NULL_ARRAY), at
    if kind == b"$":
        if at + number + 2 > len(data):
            raise EOFError
        return data[at : at + number], at + number + 2
    elements: list[Reply] = []
    for _ in range(number):
        element, at = _reply_at(data, at)
        elements.append(element)
    return elements, at


def _error_of(line: str) -> RedanError:
    prefix, _, text = line.partition(" ")
    return ERRORS.get(prefix, NotAppliedError if TOO_NEW in text else RequestError)(text)
