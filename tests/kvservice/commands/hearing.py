"""Somebody who listens to all that happens to keys, and a story in which every command happens."""

from __future__ import annotations

import random

from kvservice.errors import RequestError
from kvservice.node.commands.registry import TABLE
from kvservice.protocol.encoding import encode_commands
from kvservice.protocol.reply import ErrorReply, Reply
from kvservice.state_machine.machine import Machine
from replication.feature_level import NEWEST_LEVEL
from tests.kvservice.commands.strategies import ARGUMENTS, STORES, pool_of, stores

START_MS = 1_700_000_000_000
Heard = tuple[bytes, bytes]
"""Channel and message."""


class Hearing:
    """A keyspace and a subscriber of all events of some classes."""

    def __init__(self, letters: str = "EAn") -> None:
        self.machine = Machine(TABLE, 16, random.Random)
        self.machine.reported_level = NEWEST_LEVEL
        self.heard: list[Heard] = []
        self.machine.context.publish = lambda _kind, channel, message: self.heard.append((channel, message))
        self.now_ms = START_MS
        self.apply([b"REDAN.NEEDS.NEWER.VERSION", b"%d" % NEWEST_LEVEL])
        self.apply([b"REDAN.SETTINGS", b"notify-keyspace-events", letters.encode()])

    def run(self, args: list[bytes], db: int = 0) -> Reply:
        """Run a command as an entry of its own; return its reply."""
        try:
            spec = TABLE.spec_for(args)
        except RequestError as error:
            return ErrorReply(error)
        machine = self.machine
        machine.begin_entry(machine.index + 1, 1, self.now_ms, b"")
        [reply] = machine.execute(db, [spec], [args])
        machine.end_entry()
        return reply

    def apply(self, *commands: list[bytes]) -> None:
        """Apply an entry that another node has proposed."""
        payload = encode_commands(list(commands))
        self.machine.begin_entry(self.machine.index + 1, 1, self.now_ms, payload)
        self.machine.replay(payload)
        self.machine.end_entry()

    def say(self, line: str) -> list[Heard]:
        """Run a command, written as blank-separated words; return what was heard of it."""
        self.run(line.encode().split())
        return self.taken()

    def taken(self) -> list[Heard]:
        """Return what was heard since the last call."""
        heard, self.heard = self.heard, []
        return heard


def conversation(seed: int, length: int) -> list[list[bytes]]:
    """Return calls of all commands in which something changes now and then."""
    rng = random.Random(seed)
    stored = [call for kind in STORES for call in stores(kind)]
    names = [name for name in ARGUMENTS if (spec := TABLE.find(name.encode())) is not None and spec.is_write]
    calls = [rng.choice(stored if rng.random() < 0.3 else pool_of(rng.choice(names))) for _ in range(length)]
    # What is long past expires at once, whoever asks.
    return [call for call in calls if call[0].upper() != b"SELECT"]
