"""Simulated clients that fill a list, and take it out again in every way that returns what it removes.

The elements that a client receives must be those that it has pushed, in order. It gives a list up only after a reply
that a crash or a closed connection has lost. With a request id it retries instead, also after some replies that it has
received, as if those had been lost.

Leaves to the caller: applying SMALL_LIMITS; a run at the newest feature level, without eviction or wrong clocks.
"""

from __future__ import annotations

from collections import Counter, deque
from collections.abc import Callable, Iterator
from random import Random
from typing import Final

from kvservice.commands.internal import txn
from kvservice.commands.internal.request_ids import wrapped
from kvservice.errors import NotAppliedError, RedanError, ReplyTooLarge, RequestError, ScriptStopped
from kvservice.node.commands.registry import TABLE
from kvservice.protocol.reply import ErrorReply, Reply
from kvservice.simulation.clients import Client, Plan, Server
from kvservice.simulation.clock import VirtualClock
from kvservice.simulation.ledger import Ledger, OpenOperation
from kvservice.simulation.rules import RuleBroken
from kvservice.simulation.state import CONFIG
from kvservice.state_machine.tables.request_ids import prefix_for
from kvservice.state_machine.tables.retries import as_retry
from replication.feature_level import NEWEST_LEVEL

RULE: Final = "what is removed is returned"
TAG: Final = b"{drained}"
ELEMENT_BYTES: Final = 300
ELEMENTS_MAX: Final = 20
SMALL_LIMITS: Final = (
    (
        "simulation.state.CONFIG",
        CONFIG.model_copy(update={"output_buffer_bytes_max": 2000, "grpc_max_message_bytes": 4000}),
    ),
    ("state_machine.reply_budget.FIRST_BYTES", 500),
    ("protocol.returned_data.LITTLE_BYTES", 2000),
    ("protocol.returned_data.LITTLE_BYTES_PER_COMMAND", 0),
    ("dispatch.forwarding.forwarded.RESPONSE_BYTES_MAX", 1000),
    ("state_machine.tables.request_ids.REPLY_BYTES_MAX", 500),
    ("state_machine.tables.request_ids.BYTES_MAX", 4000),
    ("state_machine.tables.held_replies.ROOM_BYTES_MAX", 40_000),
)
"""Most lists are longer than each of these limits on replies."""
RETRIED_US: Final = 15_000_000
"""A retry that is answered this soon after the first attempt was sent gets the whole reply."""
FAR_FUTURE_MS: Final = 1 << 59
SCRIPT: Final = b"local all = redis.call('LRANGE', KEYS[1], 0, -1) redis.call('DEL', KEYS[1]) return all"

type Commands = list[list[bytes]]


def _read_and_delete(key: bytes, _count: int) -> Commands:
    return [[b"LRANGE", key, b"0", b"-1"], [b"DEL", key]]


def _pops(key: bytes, count: int) -> Commands:
    return [[b"LPOP", key]] * count


def _pop(key: bytes, count: int) -> Commands:
    return [[b"LPOP", key, b"%d" % count]]


def _script(key: bytes, _count: int) -> Commands:
    return [[b"EVAL", SCRIPT, b"1", key]]


def _elements_in(reply: Reply) -> Iterator[bytes]:
    if isinstance(reply, ErrorReply):
        raise RuleBroken(RULE, f"a transaction has run, with {reply!r} in place of a reply")
    if isinstance(reply, bytes):
        yield reply
    elif isinstance(reply, list):
        for each in reply:
            yield from _elements_in(each)


def _has_stopped_script(reply: Reply) -> bool:
    """Return whether a fault has killed the script, which is then undone."""
    if isinstance(reply, list):
        return any(map(_has_stopped_script, reply))
    return isinstance(reply, ErrorReply) and reply.cause.reason == ScriptStopped.reason


class Drainer(Client):
    """A client with one list at a time."""

    is_trusted = True

    def __init__(
        self,
        name: str,
        clock: VirtualClock,
        random: Random,
        ledger: Ledger,
        servers: Callable[[], list[Server]],
        pause_us: int,
    ) -> None:
        super().__init__(name, clock, random, ledger, servers, pause_us)
        self.results: Counter[str] = Counter()
        """How often each route has returned elements, and how often each error came."""
        self._key = b""
        self._stored: deque[bytes] = deque()
        """What the list must contain."""
        self._route = ""
        self._request: tuple[bytes, list[bytes], int] | None = None
        """The id, the command and the time of the first attempt of a write that is being retried."""

    def _plan(self) -> Plan:
        if self.is_closing:
            return []
        if self._request is not None:
            request_id, command, sent_us = self._request
            age_ms = (self._clock.now_us - sent_us + self.timeout_us) // 1000
            return [(None, [*wrapped(TABLE, as_retry(request_id, age_ms, FAR_FUTURE_MS), command)])]
        return [(None, command) for command in (self._taking() if self._stored else self._filling())]

    def _filling(self) -> Commands:
        self._value_counter += 1
        self._route, abandoned = "fill", self._key or TAG
        self._key = b"%b%b %d" % (TAG, self.name.encode(), self._value_counter)
        count = self._random.randint(1, ELEMENTS_MAX)
        self._stored.extend((b"%b %d" % (self._key, at)).ljust(ELEMENT_BYTES) for at in range(count))
        return [[b"DEL", abandoned], [b"RPUSH", self._key, *self._stored]]

    def _taking(self) -> Commands:
        key, count = self._key, self._random.randint(1, len(self._stored))
        inside = self._random.choice((_read_and_delete, _pops, _pop, _script))(key, count)
        self._route = self._random.choice(("pipeline", "MULTI", "WATCH", "TXN", "id", "TXN with id"))
        if self._route == "pipeline":
            return _pops(key, count)
        if self._route in ("MULTI", "WATCH"):
            return [*([[b"WATCH", key]] if self._route == "WATCH" else []), [b"MULTI"], *inside, [b"EXEC"]]
        if self._route == "id":
            [command] = self._random.choice((_pop, _script))(key, count)
        else:
            command = [*txn.composed([], [*map(TABLE.spec_for, inside)], inside, [], NEWEST_LEVEL)]
        if self._route == "TXN":
            return [command]
        request_id = prefix_for(self.name.encode()) + b"%d" % self._request_number
        self._request = request_id, command, self._clock.now_us
        return [[*wrapped(TABLE, request_id, command)]]

    def _take(self, asked: OpenOperation | None, reply: Reply) -> bool:
        assert self._session is not None
        if isinstance(reply, ErrorReply):
            self._failed(reply.cause)
            return super()._take(asked, reply)
        if self._route in ("fill", "given up") or (self._session.sent and self._route != "pipeline"):
            return True
        if self._request is not None and self._random.random() < 0.5:
            self.results["reply ignored"] += 1
            return True
        self._request = None
        if _has_stopped_script(reply):
            return True
        received = [*_elements_in(reply)]
        # A watch also fails when the leader changes.
        if not received and self._route != "WATCH":
            raise RuleBroken(RULE, f"{self.name} finds {self._key!r} empty, and lacks {len(self._stored)} elements")
        for element in received:
            if not self._stored or element != self._stored.popleft():
                raise RuleBroken(RULE, f"{self.name} gets {element.rstrip()!r} out of turn, by {self._route}")
        self.results[self._route] += bool(received)
        return True

    def _failed(self, error: RedanError) -> None:
        self.results[error.reason] += 1
        is_forgotten = error.reason in ("REPLY_NOT_KEPT", "REQUEST_ID_EXPIRED")
        is_recent = self._request is not None and self._clock.now_us - self._request[2] < RETRIED_US
        if error.reason == ReplyTooLarge.reason or (error.reason == "REPLY_NOT_KEPT" and is_recent):
            raise RuleBroken(RULE, f"{self.name} gets {error!r}, by {self._route}")
        if is_forgotten or isinstance(error, RequestError):
            self._request = None
        # After an error, the rest of a transaction may run as single commands.
        is_alone = self._route in ("TXN", "id", "TXN with id")
        if is_forgotten or not (is_alone and isinstance(error, (NotAppliedError, RequestError))):
            self._lose_track()

    def _give_up(self) -> None:
        if self._is_waiting:
            self._lose_track()
        super()._give_up()

    def _lose_track(self) -> None:
        """Give the list up, unless a retry will tell what has happened to it."""
        if self._request is None:
            self._route = "given up"
            self._stored.clear()


def draining_clients(
    count: int, seed: int, clock: VirtualClock, ledger: Ledger, servers: Callable[[], list[Server]], pause_us: int
) -> list[Client]:
    """Return ``count`` clients that drain lists."""
    return [Drainer(f"dr{at}", clock, Random(f"{seed} dr{at}"), ledger, servers, pause_us) for at in range(count)]
