"""Simulated clients that retry writes with their age, while the table of request ids overflows all the time.

Each request increments a key of its own, so any reply but 1 shows that it has run twice. A client sends a request again
after an error, and also long after its reply, as if that had been lost. Some first attempts are held back until their
retries have been answered. Some requests have long replies, which the table drops.

Leaves to the caller: applying SMALL_TABLES; comparing the nodes' states; a run without eviction.
"""

from __future__ import annotations

from collections import Counter, deque
from collections.abc import Callable
from dataclasses import dataclass
from random import Random
from typing import Final

from kvservice.commands.internal.request_ids import wrapped
from kvservice.node.commands.registry import TABLE
from kvservice.protocol.reply import ErrorReply, Reply
from kvservice.simulation.clients import Client, Plan, Server
from kvservice.simulation.clock import VirtualClock
from kvservice.simulation.clock_faults import YEAR_MS
from kvservice.simulation.ledger import Ledger, OpenOperation
from kvservice.simulation.rules import RuleBroken
from kvservice.state_machine.tables.request_ids import prefix_for
from kvservice.state_machine.tables.retries import as_retry

RULE: Final = "a retry is applied once"
TAG: Final = b"{retried}"
SMALL_TABLES: Final = (
    ("state_machine.tables.request_ids.REQUESTS_MAX", 12),
    ("state_machine.tables.request_ids.BYTES_MAX", 4000),
)
SCRIPT: Final = b"return {redis.call('INCR', KEYS[1]), string.rep('x', 600)}"
REMEMBERED_MAX: Final = 20
"""With several clients, this many requests reach further back than the table."""
DELAY_MS: Final = 3 * YEAR_MS
"""More than the faults can move the clocks of a majority forward. Such a jump makes a forgotten id seem older."""
FAR_FUTURE_MS: Final = 1 << 59
"""A receiving node's time that never decides, so that the age does."""


@dataclass
class _Request:
    key: bytes
    is_script: bool
    sent_us: int
    is_first_held: bool = False
    """Whether the first attempt is still on its way."""


class Retrier(Client):
    """A client with one attempt in flight."""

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
        """How often an attempt other than the first to arrive was answered, and how often it got each error."""
        self._requests: deque[_Request] = deque(maxlen=REMEMBERED_MAX)
        self._is_repeated = False

    def _plan(self) -> Plan:
        if self.is_closing:
            return []
        self._is_repeated = bool(self._requests) and self._random.random() < 0.5
        if self._is_repeated:
            request = self._random.choice((self._requests[-1], self._random.choice(self._requests)))
            has_age, request.is_first_held = not request.is_first_held, False
        else:
            self._value_counter += 1
            key = b"%b%b %d" % (TAG, self.name.encode(), self._value_counter)
            has_age = self._random.random() < 0.2
            request = _Request(key, self._random.random() < 0.3, self._clock.now_us, has_age)
            self._requests.append(request)
        request_id = prefix_for(self.name.encode()) + request.key
        if has_age:
            # While the first attempt is held, nothing can have been applied, so any age is safe.
            age_ms = 0 if request.is_first_held else (self._clock.now_us - request.sent_us) // 1000 + DELAY_MS
            request_id = as_retry(request_id, age_ms, FAR_FUTURE_MS)
        command = [b"EVAL", SCRIPT, b"1", request.key] if request.is_script else [b"INCR", request.key]
        return [(None, [*wrapped(TABLE, request_id, command)])]

    def _take(self, asked: OpenOperation | None, reply: Reply) -> bool:
        if isinstance(reply, ErrorReply):
            self.results[reply.cause.reason] += 1
            return reply.cause.reason in ("REQUEST_ID_EXPIRED", "REPLY_NOT_KEPT") or super()._take(asked, reply)
        if (count := reply[0] if isinstance(reply, list) else reply) != 1:
            raise RuleBroken(RULE, f"{self.name} gets {count!r} for the one increment of a key")
        self.results["answered"] += self._is_repeated
        return True


def retrying_clients(
    count: int, seed: int, clock: VirtualClock, ledger: Ledger, servers: Callable[[], list[Server]], pause_us: int
) -> list[Client]:
    """Return ``count`` clients that retry."""
    return [Retrier(f"try{at}", clock, Random(f"{seed} try{at}"), ledger, servers, pause_us) for at in range(count)]
