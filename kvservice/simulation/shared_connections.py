"""A simulated application whose callers share a few connections, as with ioredis or Lettuce.

Its callers do not wait for each other, so a connection gets new commands whatever is outstanding on it. They spell
commands in any letter case, and some send commands that are refused. Often all connections are used at the same moment.
The application has no timeouts. Besides the histories of the cells, it checks:

    every call is answered   once the faults have ended, a connection has all its replies or the node has closed it
    applied once, in order   a connection's increments return 1, 2, 3, ... except for those that were not applied
    invalid command          a command that cannot run gets an error

Guarantees: a wrong reply raises `RuleBroken`.
Leaves to the caller: calling ``unanswered`` after healing.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from random import Random
from typing import Final

from kvservice.errors import OutcomeUnknownError, RequestError
from kvservice.protocol.reply import ErrorReply, Reply
from kvservice.simulation.answers import answer_of
from kvservice.simulation.clients import LATENCY_US, Client, Plan, Server
from kvservice.simulation.clock import VirtualClock
from kvservice.simulation.ledger import Ledger, OpenOperation
from kvservice.simulation.rules import RuleBroken
from kvservice.simulation.scripters import COMMANDS, arguments_for

OUTSTANDING_MAX: Final = 24
"""The number of commands that can wait on one connection."""
SPELLINGS: Final = (*(bytes.upper, bytes.lower) * 4, bytes.title)
INCREMENT: Final = b"return redis.call('INCR', KEYS[1])"
INVALID_COMMANDS: Final = (b"NOSUCH a", b"GET", b"SET a", b"SET a b c", b"LRANGE a b c", b"SELECT 99", b"EXEC")
INVALID_SCRIPTS: Final = (b"EVAL error() 0", b"EVAL return 9 a", b"EVAL ( 0", b"EVAL return", b"EVALSHA 00 0")
UNCHECKED: Final = (
    b"PING", b"CLIENT GETNAME", b"MGET {a}1 {b}1", b"DEL {a}1 {b}1", b"BLPOP {e}empty 0.01", b"KEYS {e}*",
    b"SADD {e}set a b c d", b"SREM {e}set a b c", b"SMEMBERS {e}set", b"SINTERCARD 1 {e}set", b"SSCAN {e}set 0",
)  # fmt: skip
"""Node commands, keys in two slots, blocking, and commands that small thresholds make long."""

OnReply = Callable[[Reply], bool]
"""Records a reply; returns False if the client should try another node."""
Request = list[tuple[OpenOperation | None, list[bytes], OnReply | None]]
"""The commands of one caller. A reply without a function is recorded as the basic client does."""


@dataclass
class _Counter:
    """A key that one connection increments."""

    key: bytes
    value: int = 0
    unknown: int = 0
    """The number of increments whose outcome is unknown."""


class Application:
    """The shared connections of one run. They prefer the same node, as they would with one address."""

    def __init__(
        self,
        count: int,
        seed: int,
        clock: VirtualClock,
        ledger: Ledger,
        servers: Callable[[], list[Server]],
        pause_us: int,
    ) -> None:
        self._random = Random(f"{seed} application")
        self._clock = clock
        self._servers = servers
        self._server: Server | None = None
        self.script_share = 0.3
        self.depth_max = 2
        """How many callers write to a connection at once."""
        self.connections = [
            SharedConnection(self, f"a{at}", clock, Random(f"{seed} a{at}"), ledger, pause_us) for at in range(count)
        ]

    def servers(self) -> list[Server]:
        """Return the node for a new connection."""
        servers = self._servers()
        if self._server is None or self._server not in servers or self._random.random() < 0.2:
            self._server = self._random.choice(servers)
        return [self._server]

    def burst(self) -> int:
        """Use all connections at once, a few times in a row. Return for about how many µs they will be busy."""
        # An even mix of everything would never stay on the paths for one kind of command.
        self.script_share = self._random.choice((0.0, 0.4, 1.0, 1.0))
        self.depth_max = self._random.choice((1, 1, 2, 4))
        length_us = self._random.choice((2_000, 10_000, 40_000))
        for _ in range(self._random.randint(2, 3)):
            delay_us = self._random.randrange(length_us // 2)
            for connection in self.connections:
                self._clock.after(delay_us, connection.call)
        return length_us

    def unanswered(self) -> str:
        """Return which connections are open and lack replies, or ""."""
        return "; ".join(connection.describe_wait() for connection in self.connections if connection.is_waiting)


class SharedConnection(Client):
    """One connection of the application."""

    def __init__(
        self, application: Application, name: str, clock: VirtualClock, random: Random, ledger: Ledger, pause_us: int
    ) -> None:
        super().__init__(name, clock, random, ledger, application.servers, pause_us)
        self._application = application
        self._spell = random.choice(SPELLINGS)
        self._outstanding: deque[tuple[list[bytes], OnReply | None]] = deque()
        self._counter: _Counter | None = None

    def describe_wait(self) -> str:
        """Return what the connection is waiting for."""
        names = b" ".join(args[0] for args, _ in self._outstanding).decode()
        return f"{self._server and self._server.name} keeps {self.name} open without replies to {names}"

    def call(self) -> None:
        """Send commands now, whether replies are outstanding or not."""
        if not self._is_waiting:
            self._ask(self._asks)
        elif plan := self._plan():
            self._send(plan)

    def _latency(self) -> int:
        # Constant, so that the node reads in one turn what was sent on several connections at once.
        return LATENCY_US

    def _reads_of(self, commands: list[bytes]) -> list[bytes]:
        return [b"".join(commands)] if self._random.random() < 0.7 else super()._reads_of(commands)

    def _timed_out(self, number: int) -> None:
        """Act as TCP keepalive, which only notices that the node's process has ended."""
        if self._session is not None and self._is_waiting and number == self._request_number:
            if self._session.is_closed:
                self._give_up()
            else:
                self._clock.after(self.timeout_us, self._timed_out, number)

    def _leave(self) -> None:
        self._spell = self._random.choice(SPELLINGS)
        if self._outstanding:
            self._outstanding.clear()
            self._counter = None
        super()._leave()

    # ---- requests

    def _plan(self) -> Plan:
        if self.is_closing or len(self._outstanding) >= OUTSTANDING_MAX:
            return []
        plan: Plan = []
        for _ in range(self._random.randint(1, self._application.depth_max)):
            spell = self._spell if self._random.random() < 0.9 else self._random.choice(SPELLINGS)
            is_script = self._random.random() < self._application.script_share
            for asked, args, on_reply in self._script() if is_script else self._commands():
                plan.append((asked, [spell(args[0]), *args[1:]]))
                self._outstanding.append((args, on_reply))
        return plan

    def _plan_while_waiting(self) -> Plan:
        return self._plan()

    def _script(self) -> Request:
        draw = self._random.random()
        if draw < 0.5:
            return self._increment([b"EVAL", INCREMENT, b"1"])
        if draw < 0.7:
            asked = self._ledger.transaction(self.name)
            keys = asked.cell.keys
            script = [b"EVAL", COMMANDS, b"%d" % len(keys), *keys, *arguments_for(asked.commands)]
            return [(asked, script, partial(self._transaction_answered, asked))]
        if draw < 0.9:
            # Refused only if the cluster is prepared for shards.
            return [(None, [b"EVAL", b"return 1", b"2", b"{a}1", b"{b}1"], None)]
        return self._invalid(INVALID_SCRIPTS)

    def _commands(self) -> Request:
        draw = self._random.random()
        if draw < 0.2:
            return self._increment([b"INCR"])
        if draw < 0.5:
            asked = self._ledger.next(self.name)
            return [(asked, asked.args, None)]
        if draw < 0.6:
            asked = self._ledger.transaction(self.name)
            queued: Request = [(None, args, None) for args in ([b"MULTI"], *asked.commands)]
            return [*queued, (asked, [b"EXEC"], partial(self._transaction_answered, asked))]
        if draw < 0.9:
            return [(None, self._random.choice(UNCHECKED).split(), None)]
        return self._invalid(INVALID_COMMANDS)

    def _increment(self, command: list[bytes]) -> Request:
        if self._counter is None or self._counter.unknown:
            # A new key makes the check exact again.
            self._value_counter += 1
            self._counter = _Counter(b"{e}%b.%d" % (self.name.encode(), self._value_counter))
        return [(None, [*command, self._counter.key], partial(self._incremented, self._counter))]

    def _invalid(self, commands: tuple[bytes, ...]) -> Request:
        command = self._random.choice(commands)
        return [(None, command.split(), partial(self._refused, command))]

    # ---- replies

    def _take(self, asked: OpenOperation | None, reply: Reply) -> bool:
        _, on_reply = self._outstanding.popleft()
        is_content = super()._take(asked, reply) if on_reply is None else on_reply(reply)
        # Such libraries keep a connection despite errors.
        return is_content or self._random.random() < 0.9

    def _transaction_answered(self, asked: OpenOperation, reply: Reply) -> bool:
        if isinstance(reply, list):
            self._ledger.answered(asked, list(map(answer_of, asked.commands, reply)))
        elif isinstance(reply, ErrorReply) and isinstance(reply.cause, RequestError):
            self._ledger.not_applied(asked)
        else:
            return super()._take(asked, reply)
        return True

    def _incremented(self, counter: _Counter, reply: Reply) -> bool:
        if isinstance(reply, ErrorReply):
            counter.unknown += isinstance(reply.cause, OutcomeUnknownError)
            return super()._take(None, reply)
        if not isinstance(reply, int) or not 0 < reply - counter.value <= 1 + counter.unknown:
            raise RuleBroken("applied once, in order", f"{self.name} gets {reply!r} for an increment of {counter}")
        counter.value = reply
        return True

    def _refused(self, command: bytes, reply: Reply) -> bool:
        if not isinstance(reply, ErrorReply):
            raise RuleBroken("invalid command", f"{self.name} gets {reply!r} for {command!r}")
        return super()._take(None, reply)
