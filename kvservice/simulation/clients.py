"""The basic simulated client: sends commands over one connection at a time and records their outcomes.

A reply is recorded as the result, and an operation that fails as "not applied" is dropped from the history. An
"unknown" error, a lost connection or a timeout is recorded as an unknown outcome, and the client reconnects. A refused
connection has sent nothing.

Commands are sent as bytes and split into socket reads at random. While a reply is late, the client may send more on the
same connection, as clients do that share one connection among many callers.

Guarantees: the ledger gets exactly what a real client could conclude from the replies.
Leaves to the caller: the hosts, and closing a session when its process ends.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from itertools import accumulate, pairwise
from random import Random
from typing import Final, Protocol

from kvservice.errors import Moved, NotAppliedError, OutcomeUnknownError, ReadOnly, RequestError
from kvservice.protocol.limits import Limits
from kvservice.protocol.parser import Parser
from kvservice.protocol.reply import ErrorReply, Reply
from kvservice.protocol.session import CONNECTION, Routing, Session
from kvservice.simulation.answers import answers_of
from kvservice.simulation.clock import VirtualClock
from kvservice.simulation.ledger import Ledger, OpenOperation
from kvservice.simulation.rules import RuleBroken
from kvservice.simulation.workloads import unchecked_collection_command
from kvservice.state_machine.tables.history import Change, Position

TIMEOUT_US: Final = 8_000_000
LATENCY_US: Final = 400
DEPTH_MAX: Final = 3
"""The maximum pipeline depth."""
UNCHECKED_SHARE: Final = 0.15
"""The share of commands whose replies are not checked; only the nodes' states are compared afterwards."""
LATE_US: Final = (20_000, 700_000, 3_000_000)
"""A reply counts as late after a random time of up to one of these."""
UNANSWERED_MAX: Final = 12

Plan = list[tuple[OpenOperation | None, list[bytes]]]
"""Commands to send, each with the history operation that its reply completes, if any."""


class Server(Protocol):
    """A host as its clients see it."""

    name: str

    @property
    def cluster_level(self) -> int:
        """The feature level that the node has applied; 0 while it does not run."""

    def has_ended(self, incarnation: int) -> bool:
        """Return whether one of the host's processes has ended, or has been removed from the cluster."""

    @property
    def is_listening(self) -> bool:
        """Whether a process would accept a connection."""

    def number_at(self, key: bytes) -> int:
        """Return the integer stored at a key on this host, or 0."""

    def changes_since(self, position: Position, count: int) -> tuple[Position, list[Change]]:
        """Return the oldest position in the host's change history, and up to ``count`` changes from ``position``."""

    def connect(self, client: Client) -> ClientSession:
        """Open a session on the running process."""

    def receive(self, session: ClientSession, data: bytes) -> None:
        """Deliver bytes to a session's process, now or when it resumes. They are dropped if it has ended."""

    def disconnect(self, session: ClientSession) -> None:
        """Notify a session's node that the client has closed the session."""


class ClientSession(Session):
    """The server side of a connection. ``sent`` has the unanswered operations in order, None for unchecked ones."""

    may_subscribe = True
    sends_pipelines = True
    kind = CONNECTION

    def __init__(self, session_id: int, client: Client, incarnation: int) -> None:
        super().__init__(session_id, client.name, "", 0.0)
        self.client = client
        self.incarnation = incarnation
        self.sent: deque[OpenOperation | None] = deque()
        self.parser = Parser(Limits())
        self.received_us = 0
        """When the newest bytes arrive at the server."""
        self.replied_us = 0
        """When the newest replies arrive at the client."""

    def deliver(self, replies: list[Reply]) -> None:
        """Send replies to the client."""
        if not self.is_closed:
            self.client.on_replies_sent(self, replies)

    def push(self, encoded: bytes) -> None:
        """Send messages to the client."""
        if not self.is_closed:
            self.client.pushed(self, encoded)

    def reply_failed(self, error: Exception) -> None:
        """Fail the run. A real node would close the connection, which would hide the bug or the broken invariant."""
        raise error

    def close(self, after_replies: bool = True) -> None:
        """End the session."""
        if not self.is_closed:
            self.is_closed = True
            self.client.on_reset_sent(self)


class Client:
    """A client that reads and writes the ledger's keys. The other simulated clients subclass it."""

    timeout_us = TIMEOUT_US
    db = 0
    """The database that its connections have selected."""

    is_trusted = False
    """Whether it may send internal commands, as the gRPC server does for its callers."""

    def __init__(
        self,
        name: str,
        clock: VirtualClock,
        random: Random,
        ledger: Ledger,
        servers: Callable[[], list[Server]],
        pause_us: int,
        *,
        only_reads: bool = False,
    ) -> None:
        self.name = name
        self._only_reads = only_reads
        """A read-only client never blocks on a write, so it can catch a deposed leader that still serves reads."""
        self.is_closing = False
        """Whether the cycle is ending, so that only the final reads are sent."""
        self._clock = clock
        self._random = random
        self._ledger = ledger
        self._servers = servers
        self._pause_us = self._usual_pause_us = pause_us
        self._server: Server | None = None
        self._session: ClientSession | None = None
        self._request_number = 0
        self._is_waiting = False
        self._value_counter = 0
        self._asks = 0
        """Numbers the scheduled requests, so that only the newest one is sent."""
        self._later()

    @property
    def is_waiting(self) -> bool:
        """Whether replies are outstanding."""
        return self._is_waiting

    # ---- sending

    def set_pause(self, pause_us: int) -> None:
        """Set the mean pause between requests; 0 restores the default."""
        self._pause_us = pause_us or self._usual_pause_us
        if not self._is_waiting:
            self._later()

    def _later(self) -> None:
        self._asks += 1
        self._clock.after(1 + self._random.randrange(2 * self._pause_us), self._ask, self._asks)

    def _ask(self, number: int) -> None:
        if self._is_waiting or number != self._asks:
            return
        if self._session is None and not self._connects():
            self._later()
            return
        plan = self._plan()
        if not plan:
            self._later()
            return
        self._is_waiting = True
        self._request_number += 1
        self._send(plan)
        self._clock.after(self.timeout_us, self._timed_out, self._request_number)

    def _send(self, plan: Plan) -> None:
        session, clock = self._session, self._clock
        assert session is not None
        session.sent.extend([asked for asked, _args in plan])
        arrives_us = max(clock.now_us + self._latency(), session.received_us)
        for data in self._reads_of([_encoded(args) for _asked, args in plan]):
            # Later reads arrive before earlier ones are answered, or after.
            clock.at(arrives_us, self._arrive, session, data)
            session.received_us = arrives_us
            arrives_us += self._random.randrange(LATENCY_US)
        clock.after(self._random.randrange(self._random.choice(LATE_US)), self._send_more, self._request_number)

    def _reads_of(self, commands: list[bytes]) -> list[bytes]:
        """Split encoded commands into socket reads: all in one, one per command, or at random offsets."""
        data, draw = b"".join(commands), self._random.random()
        if draw < 0.4:
            return [data]
        if draw < 0.7:
            cuts = list(accumulate(map(len, commands)))
        else:
            cuts = [self._random.randrange(len(data)) for _ in range(self._random.randint(1, 4))]
        return [data[start:end] for start, end in pairwise(sorted({0, *cuts, len(data)}))]

    def _send_more(self, number: int) -> None:
        """Send more if replies are late."""
        session = self._session
        if session is None or not self._is_waiting or number != self._request_number or self.is_closing:
            return
        if len(session.sent) < UNANSWERED_MAX and (plan := self._plan_while_waiting()):
            self._send(plan)

    def _plan_while_waiting(self) -> Plan:
        """Choose commands to send while replies are late. Most subclasses need those replies first, and send none."""
        return self._single_command_while_waiting() if type(self) is Client else []

    def _single_command_while_waiting(self) -> Plan:
        """Choose one command, usually a read: after an unanswered write it takes a different path than alone."""
        asked = self._ledger.next(self.name, only_reads=self._only_reads or self._random.random() < 0.8)
        return [(asked, asked.args)]

    def _plan(self) -> Plan:
        """Choose the next commands, each with the history operation that its reply completes."""
        sent: list[OpenOperation | None] = []
        while len(sent) < 1 + self._random.randrange(DEPTH_MAX):
            asked = self._ledger.last_read(self.name)
            if asked is None:
                if self.is_closing:
                    break
                if self._only_reads or self._random.random() >= UNCHECKED_SHARE:
                    asked = self._ledger.next(self.name, only_reads=self._only_reads)
            sent.append(asked)
        return [(asked, asked.args if asked is not None else self._unchecked_write()) for asked in sent]

    def _connects(self) -> bool:
        servers = self._servers()
        if not servers:
            return False
        self._server = self._random.choice(servers)
        if not self._server.is_listening:
            return False
        self._session = self._server.connect(self)
        self._session.db, self._session.is_trusted = self.db, self.is_trusted
        return True

    def _arrive(self, session: ClientSession, data: bytes) -> None:
        if not session.is_closed and self._server is not None:
            self._server.receive(session, data)

    def _latency(self) -> int:
        return LATENCY_US + self._random.randrange(LATENCY_US)

    def _unchecked_write(self) -> list[bytes]:
        """Return a write on keys that have no checked history: expiry times, renames, bit operations."""
        choose = self._random.randrange
        self._value_counter += 1
        if self._ledger.has_collections and self._value_counter % 2:
            return unchecked_collection_command(self._random, self._value_counter)
        key, other, text = b"{c}%d" % choose(8), b"{c}%d" % choose(8), b"%d" % self._value_counter
        return self._random.choice(
            [
                [b"SET", key, text, b"PX", b"%d" % (1 + choose(5000))],
                [b"PEXPIRE", key, b"%d" % (1 + choose(3000))],
                [b"PERSIST", key],
                [b"RENAME", key, other],
                [b"COPY", key, other, b"REPLACE"],
                [b"SETBIT", key, b"%d" % choose(64), b"1"],
                [b"SETRANGE", key, b"%d" % choose(9), text],
                [b"INCRBYFLOAT", key, b"0.5"],
                [b"GETEX", key, b"PX", b"%d" % (1 + choose(3000))],
                [b"DEL", key, other],
                [b"SET", b"c%d" % choose(200), text, b"EX", b"%d" % (1 + choose(30))],
            ]
        )

    # ---- receiving

    def on_replies_sent(self, session: ClientSession, replies: list[Reply]) -> None:
        """Schedule the arrival of replies at the client."""
        # A connection keeps the order.
        arrives_us = max(self._clock.now_us + self._latency(), session.replied_us + 1)
        session.replied_us = arrives_us
        self._clock.after(arrives_us - self._clock.now_us, self._answered, session, replies)

    def pushed(self, session: ClientSession, encoded: bytes) -> None:
        """Handle push messages from a server, which this client never expects."""
        raise RuleBroken("nothing unasked", f"{self.name} gets {encoded!r}")

    def on_reset_sent(self, session: ClientSession) -> None:
        """Schedule the arrival of a connection reset at the client."""
        arrives_us = max(self._clock.now_us + self._latency(), session.replied_us + 1)
        self._clock.after(arrives_us - self._clock.now_us, self._reset, session)

    def _answered(self, session: ClientSession, replies: list[Reply]) -> None:
        if session is not self._session:
            return
        if len(replies) > len(session.sent):
            raise RuleBroken("one reply a command", f"{self.name} got {replies!r} too many")
        disappointed = False
        for reply in replies:
            disappointed |= not self._take(session.sent.popleft(), reply)
        if not session.sent:
            self._is_waiting = False
            if disappointed or self._random.random() < 0.02:
                self._leave()
            self._later()

    def _take(self, asked: OpenOperation | None, reply: Reply) -> bool:
        """Record a reply; return False if the client should try another node."""
        if isinstance(reply, ErrorReply):
            cause = reply.cause
            if isinstance(cause, RequestError):
                if asked is not None and cause.reason == ReadOnly.reason:
                    self._ledger.not_applied(asked)
                elif asked is not None:
                    self._ledger.answered(asked, [b"ERR"] * len(asked.commands))
                return True
            if not isinstance(cause, (NotAppliedError, OutcomeUnknownError)):
                raise RuleBroken("no internal error", f"{asked and asked.args} is answered {reply!r}")
            if isinstance(cause, Moved) and self._session is not None and self._session.routing is Routing.RELAYED:
                raise RuleBroken("any node serves", f"{self.name} gets {reply!r} on the plain port")
            if asked is not None:
                is_unknown = isinstance(cause, OutcomeUnknownError)
                (self._ledger.lost if is_unknown else self._ledger.not_applied)(asked)
            return False
        if asked is not None:
            self._ledger.answered(asked, answers_of(asked.commands, reply))
        return True

    def _reset(self, session: ClientSession) -> None:
        if session is self._session:
            self._give_up()

    def _timed_out(self, number: int) -> None:
        if self._is_waiting and number == self._request_number:
            self._give_up()

    def _give_up(self) -> None:
        """Abandon the connection, and record every unanswered operation as unknown."""
        session = self._session
        assert session is not None
        self._leave()
        for asked in session.sent:
            if asked is not None:
                self._ledger.lost(asked)
        session.sent.clear()
        if self._is_waiting:
            self._is_waiting = False
            self._later()

    def _leave(self) -> None:
        session, self._session = self._session, None
        if session is not None and self._server is not None:
            session.is_closed = True
            self._clock.after(LATENCY_US, self._server.disconnect, session)


def _encoded(args: list[bytes]) -> bytes:
    return b"*%d\r\n" % len(args) + b"".join([b"$%d\r\n%b\r\n" % (len(word), word) for word in args])
