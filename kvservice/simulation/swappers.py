"""Simulated clients that take a lock with SET NX, and confirm and release it by compare-and-set.

Each attempt has a token of its own. A client holds the lock from the reply that grants it until it sends a release.
Meanwhile no other client may be granted it, a comparison with its token must hold, and one with another token must not.
The holder also counts with INCREX, and each count must exceed those of earlier holders. After an unknown outcome, a
client abandons its token, and removes it when a later attempt finds it. Between attempts, the clients send other
commands of Redis 8 with short TTLs, on which nodes that disagree soon diverge.

Leaves to the caller: comparing the nodes' states; a run without eviction.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from random import Random
from typing import Final

from xxhash import xxh3_64_hexdigest

from kvservice.protocol.reply import OK, ErrorReply, Reply
from kvservice.simulation.clients import Client, Plan, Server
from kvservice.simulation.clock import VirtualClock
from kvservice.simulation.ledger import Ledger, OpenOperation
from kvservice.simulation.rules import RuleBroken

LOCK: Final = b"swapped:lock"
COUNT: Final = b"swapped:count"
RULE: Final = "compare-and-set"
UNCHECKED: Final = (
    b"MSETEX 2 {s}1 %d {s}2 7 NX PX %d", b"MSETEX 2 {s}2 %d {s}3 7 XX PX %d", b"SET {s}3 %d IFNE 7 PX %d",
    b"INCREX {s}1 UBOUND %d PX %d ENX", b"INCREX {s}2 BYFLOAT 0.%d SATURATE UBOUND 9 PX %d", b"DELEX {s}3 IFNE %d%d",
    b"BITOP ONE {s}4 {s}1 {s}2 {s}%d {s}%d", b"BITOP DIFF {s}4 {s}3 {s}%d {s}%d", b"ZADD {s}z %d m%d",
    b"ZUNIONSTORE {s}u 2 {s}z {s}u WEIGHTS %d %d AGGREGATE COUNT",
)  # fmt: skip


@dataclass
class Known:
    """What the clients of a run know together."""

    holder: Swapper | None = None
    count: int = 0
    handovers: int = 0


class Swapper(Client):
    """A client that competes for the lock. It has one command in flight."""

    known: Known
    _token = b""
    _attempts = 0
    _abandoned = b""
    """An earlier token of this client that was found in the lock."""
    _check: Callable[[Reply], None] | None = None

    def _plan(self) -> Plan:
        if self.is_closing:
            return []
        command, self._check = self._as_holder() if self.known.holder is self else self._as_contender()
        return [(None, command)]

    def _as_contender(self) -> tuple[list[bytes], Callable[[Reply], None] | None]:
        if self._abandoned:
            token, self._abandoned = self._abandoned, b""
            return self._release(token), None
        kind = self._random.random()
        if kind < 0.3:
            numbers = (self._random.randrange(1, 9), self._random.randrange(1, 300))
            return (self._random.choice(UNCHECKED) % numbers).split(), None
        if kind < 0.4:
            return self._release(b"nobody"), self._expect(0)
        if kind < 0.5:
            return [b"SET", LOCK, b"nobody", *self._comparison(b"nobody")], self._expect(None)
        self._attempts += 1
        self._token = b"%b %d" % (self.name.encode(), self._attempts)
        return [b"SET", LOCK, self._token, b"NX", b"GET"], self._attempted

    def _as_holder(self) -> tuple[list[bytes], Callable[[Reply], None] | None]:
        kind = self._random.random()
        if kind < 0.3:
            return [b"SET", LOCK, self._token, *self._comparison(self._token)], self._expect(OK)
        if kind < 0.6:
            return [b"INCREX", COUNT], self._counted
        self.known.holder = None
        return self._release(self._token), self._expect(1)

    def _comparison(self, token: bytes) -> list[bytes]:
        return self._random.choice(([b"IFEQ", token], [b"IFDEQ", xxh3_64_hexdigest(token).encode()]))

    def _release(self, token: bytes) -> list[bytes]:
        return self._random.choice(([b"DELEX", LOCK, *self._comparison(token)], [b"DELIFEQ", LOCK, token]))

    def _take(self, asked: OpenOperation | None, reply: Reply) -> bool:
        if self._check is not None and not isinstance(reply, ErrorReply):
            self._check(reply)
        return super()._take(asked, reply)

    def _expect(self, expected: Reply) -> Callable[[Reply], None]:
        def check(reply: Reply) -> None:
            if reply != expected:
                raise RuleBroken(RULE, f"{self.name} with {self._token!r} gets {reply!r} instead of {expected!r}")

        return check

    def _attempted(self, found: Reply) -> None:
        known = self.known
        if found is None:
            if known.holder is not None:
                raise RuleBroken(RULE, f"{self.name} is granted the lock that {known.holder.name} holds")
            known.holder = self
            known.handovers += 1
        elif isinstance(found, bytes) and found.split()[0] == self.name.encode():
            self._abandoned = found

    def _counted(self, reply: Reply) -> None:
        assert isinstance(reply, list)
        count = reply[0]
        if not isinstance(count, int) or count <= self.known.count:
            raise RuleBroken(RULE, f"{self.name} counts {reply!r} after {self.known.count}")
        self.known.count = count


def swapping_clients(
    count: int, seed: int, clock: VirtualClock, ledger: Ledger, servers: Callable[[], list[Server]], pause_us: int
) -> list[Client]:
    """Return ``count`` clients that compete for one lock."""
    swappers = [Swapper(f"cas{at}", clock, Random(f"{seed} cas{at}"), ledger, servers, pause_us) for at in range(count)]
    known = Known()
    for swapper in swappers:
        swapper.known = known
    return [*swappers]
