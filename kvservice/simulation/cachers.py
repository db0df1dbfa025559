"""Simulated clients that cache counters which they read through scripts, with CLIENT TRACKING.

If a client's node has applied a higher value than the cached one, the invalidation must be sent by the time the node
has answered the client's next command. The clients also load a script, which SCRIPT SHOW must then find on any node.

Leaves to the caller: a run without eviction, so that counters never fall.
"""

from __future__ import annotations

from collections.abc import Callable
from random import Random
from typing import Final

from kvservice.errors import ScriptMissing
from kvservice.protocol.reply import OK, ErrorReply, Reply
from kvservice.simulation.clients import Client, ClientSession, Plan, Server
from kvservice.simulation.clock import VirtualClock
from kvservice.simulation.ledger import Ledger, OpenOperation
from kvservice.simulation.rules import RuleBroken

KEYS: Final = [b"cached:%d" % number for number in range(4)]
READ: Final = b"return tonumber(server.call('GET', ARGV[1])) or 0"
WRITE_AND_READ: Final = b"redis.call('INCR', ARGV[2]) " + READ
TRACK: Final = [b"CLIENT", b"TRACKING", b"ON"]


class Cacher(Client):
    """A client with a cache. It has one command in flight."""

    invalidations = 0
    _tracked: ClientSession | None = None
    _cache: dict[bytes, int]
    _command: list[bytes]
    _outdated: dict[bytes, int]
    """The cached values that the node had passed when the command was sent."""
    _digest = b""

    def _plan(self) -> Plan:
        if self.is_closing or self._session is None or self._server is None:
            return []
        if self._session is not self._tracked:
            self._session.protocol, self._cache = 3, {}
        self._outdated = {key: value for key, value in self._cache.items() if self._server.number_at(key) > value}
        self._command = self._next_command() if self._session is self._tracked else TRACK
        return [(None, self._command)]

    def _next_command(self) -> list[bytes]:
        key, other, kind = self._random.choice(KEYS), self._random.choice(KEYS), self._random.random()
        if kind < 0.3:
            return [b"INCR", key]
        if kind < 0.4:
            return [b"SCRIPT", b"SHOW", self._digest] if self._digest else [b"SCRIPT", b"LOAD", READ]
        return [b"EVAL", READ if kind < 0.8 else WRITE_AND_READ, b"0", key, other]

    def on_replies_sent(self, session: ClientSession, replies: list[Reply]) -> None:
        """Cache a value when it is sent, so that replies and invalidations keep their order."""
        for reply in replies if session is self._session else ():
            if self._command[0] == b"EVAL" and type(reply) is int:
                self._cache[self._command[3]] = reply
        super().on_replies_sent(session, replies)

    def pushed(self, session: ClientSession, encoded: bytes) -> None:
        """Drop the key that an invalidation names, or all keys if it names none."""
        if session is self._session:
            self.invalidations += 1
            for key in [key for key in KEYS if key in encoded] or KEYS:
                self._cache.pop(key, None)

    def _take(self, asked: OpenOperation | None, reply: Reply) -> bool:
        if self._command is TRACK and reply == OK:
            self._tracked = self._session
        elif self._command[0] == b"SCRIPT":
            self._check_script(reply)
        if not isinstance(reply, ErrorReply):
            for key, value in self._outdated.items() & self._cache.items():
                raise RuleBroken("invalidation", f"{self.name} still caches {value} for {key!r}")
        return super()._take(asked, reply)

    def _check_script(self, reply: Reply) -> None:
        if self._command[1] == b"LOAD":
            self._digest = reply if isinstance(reply, bytes) else b""
        elif isinstance(reply.cause, ScriptMissing) if isinstance(reply, ErrorReply) else reply != READ:
            raise RuleBroken("script cache", f"{self.name} is shown {reply!r}")


def caching_clients(
    count: int, seed: int, clock: VirtualClock, ledger: Ledger, servers: Callable[[], list[Server]], pause_us: int
) -> list[Client]:
    """Return ``count`` clients that cache the same counters."""
    names = [f"cache{at}" for at in range(count)]
    return [Cacher(name, clock, Random(f"{seed} {name}"), ledger, servers, pause_us) for name in names]
