"""A simulated client of a cluster with shards that sends commands without keys, scripts and functions.

    scripts follow their slot    EVALSHA finds a script that EVAL has run on the same key, wherever that has moved
    functions are everywhere     FCALL finds a library on every shard once FUNCTION LOAD has been acknowledged
    all shards are asked         KEYS and a complete SCAN return each key that was acknowledged before

Guarantees: a wrong reply raises `RuleBroken`.
Leaves to the caller: connecting it to the plain port.
"""

from __future__ import annotations

from collections.abc import Generator
from hashlib import sha1
from typing import Any, Final

from kvservice.errors import RequestError, ScriptMissing
from kvservice.protocol.reply import OK, ErrorReply, Reply
from kvservice.simulation.clients import Client, Plan
from kvservice.simulation.ledger import OpenOperation
from kvservice.simulation.rules import RuleBroken
from kvservice.simulation.shard_clients import TAGS

PATTERN: Final = b"*listed"
SCRIPTS_MAX: Final = 300
"""Fewer than the script cache holds."""

Conversation = Generator[list[bytes], Any]
"""Yields a command and gets its reply."""


class KeylessClient(Client):
    """Runs one conversation after the other."""

    _conversation: Conversation | None = None
    _next: list[bytes]
    _listed: frozenset[bytes] = frozenset()
    _has_library = False
    checked: frozenset[str] = frozenset()
    """The rules that were checked at least once."""

    def _plan(self) -> Plan:
        if self.is_closing:
            return []
        if self._conversation is None:
            self._conversation = self._random.choice((self._script, self._function, self._listing))()
            self._next = next(self._conversation)
        return [(None, self._next)]

    def _take(self, asked: OpenOperation | None, reply: Reply) -> bool:
        """Check a reply; return False if the client should try another node."""
        assert self._conversation is not None
        try:
            self._next = self._conversation.send(reply)
        except StopIteration:
            self._conversation = None
        return super()._take(asked, reply)

    def _expect(self, rule: str, holds: bool, reply: Reply) -> None:
        self.checked |= {rule}
        if not holds:
            raise RuleBroken(rule, f"{self.name} gets {reply!r} for {self._next}")

    def _script(self) -> Conversation:
        self._value_counter += 1
        source, key = b"return %d" % (self._value_counter % SCRIPTS_MAX), self._random.choice(TAGS)
        if isinstance((yield [b"EVAL", source, b"1", key]), int):
            for _ in range(4):
                reply = yield [b"EVALSHA", sha1(source, usedforsecurity=False).hexdigest().encode(), b"1", key]
                is_missing = isinstance(reply, ErrorReply) and isinstance(reply.cause, ScriptMissing)
                self._expect("scripts follow their slot", not is_missing, reply)

    def _function(self) -> Conversation:
        library = b"#!lua name=keyless\nredis.register_function('one', function() return 1 end)"
        if not self._has_library:
            self._has_library = (yield [b"FUNCTION", b"LOAD", b"REPLACE", library]) == b"keyless"
            return
        reply = yield [b"FCALL", b"one", b"1", self._random.choice(TAGS)]
        is_missing = isinstance(reply, ErrorReply) and isinstance(reply.cause, RequestError)
        self._expect("functions are everywhere", not is_missing, reply)

    def _listing(self) -> Conversation:
        key = self._random.choice(TAGS) + PATTERN[1:]
        if (yield [b"SET", key, b""]) == OK:
            self._listed |= {key}
        found = yield [b"KEYS", PATTERN]
        if not isinstance(found, list):
            # KEYS is refused while slots move.
            cursor, found = b"", []
            while cursor != b"0":
                page = yield [b"SCAN", cursor or b"0", b"MATCH", PATTERN, b"COUNT", b"100000"]
                if not isinstance(page, list):
                    return
                cursor, found = page[0], found + page[1]
        self._expect("all shards are asked", self._listed <= set(found), found)
