"""A simulated `redan import` that follows a server, and is restarted whenever it is unsure of an outcome.

Each batch increments a counter whose expiry time has long passed, by a packed command or by a script, and records its
number as the position. A restarted import takes the record over there. So the counter must always equal the position,
less the scripts that were killed, which the record counts as refused.
The other clients start once the import has begun, because it needs an empty cluster.

Guarantees: a batch that is lost, repeated or finds its key expired raises `RuleBroken`, and so does a foreign write.
So does a list of a `Restorer` that is visible before its last piece, or mixed with another write.
"""

from __future__ import annotations

from collections.abc import Generator
from typing import Final, cast

from kvservice.commands.internal import import_record
from kvservice.commands.internal.import_record import BATCH, PACKED
from kvservice.commands.internal.importing import FIRST, LAST, REPLACE, STAGE
from kvservice.protocol.encoding import encode_commands
from kvservice.protocol.reply import OK, ErrorReply, Reply
from kvservice.rdb.strings import encoded_length, encoded_string
from kvservice.rdb.values import LIST
from kvservice.simulation.clients import Client, Plan
from kvservice.simulation.ledger import OpenOperation
from kvservice.simulation.rules import RuleBroken

RULE: Final = "import"
BATCHES: Final = 60
COUNTER: Final = b"imported:count"
ELEMENTS: Final = b"first", b"second", b"third"

Steps = Generator[list[bytes], Reply]
"""Yields commands and gets their replies."""


class Importer(Client):
    """The one import of a run. It has one command in flight."""

    has_begun = has_ended = False
    _steps: Steps | None = None
    _next: list[bytes] | None = None
    _lives = 0

    is_trusted = True

    def _plan(self) -> Plan:
        if self.is_closing or self.has_ended:
            return []
        if self._next is None:
            self._steps = self._life()
            self._next = next(self._steps)
        command, self._next = self._next, None
        return [(None, command)]

    def _take(self, asked: OpenOperation | None, reply: Reply) -> bool:
        if self._steps is not None:
            self._next = _resumed(self._steps, reply)
        return super()._take(asked, reply)

    def _life(self) -> Steps:
        """Do what one process of the import does, until a reply is not the expected one."""
        self._lives += 1
        importer = b"%d" % self._lives
        state = yield [import_record.GET]
        if not isinstance(state, list):
            return
        if len(state) > 1:
            position, refused = cast("tuple[bytes, int]", state[4:6])
            begun = yield [import_record.RESUME, importer, b"server", b"source", position]
        elif self.has_begun:
            if (count := (yield [b"GET", COUNTER])) is not None and not isinstance(count, ErrorReply):
                raise RuleBroken(RULE, f"the counter is {count!r} after the import, although its time has passed")
            self.has_ended = count is None
            return
        else:
            position, refused = b"", 0
            begun = yield [import_record.BEGIN, importer, b"server", b"source", import_record.EMPTY]
        if begun != OK:
            return
        self.has_begun = True
        for number in range(int(position or 0) + 1, BATCHES + 1):
            if not isinstance(replies := (yield self._batch(importer, number, refused)), list):
                return
            refused += isinstance(replies[0], ErrorReply)
            # An END of an earlier life cannot be under way yet, so the cluster must refuse this.
            if not isinstance(written := (yield self._foreign_write()), ErrorReply):
                raise RuleBroken(RULE, f"a write during the import answers {written!r}")
            if (count := (yield [b"GET", COUNTER])) != b"%d" % (number - refused) and not isinstance(count, ErrorReply):
                raise RuleBroken(RULE, f"the counter is {count!r} at position {number}")
            if self._random.random() < 0.1:
                return
        yield [import_record.END, importer]

    def _batch(self, importer: bytes, number: int, refused: int) -> list[bytes]:
        # The lasting key keeps a delayed BEGIN from finding an empty cluster.
        commands = [[b"INCR", COUNTER], [b"PEXPIREAT", COUNTER, b"1"], [b"SET", b"imported:lasting", b"%d" % number]]
        name, inside = BATCH.growing, [PACKED, encode_commands(commands)]
        if number > 1 and self._random.random() < 0.3:
            name, inside = BATCH.scripted, _script(b"INCR")
        return [name, importer, b"source", b"%d" % number, b"%d" % refused, b"%d" % len(inside), *inside]

    def _foreign_write(self) -> list[bytes]:
        return self._random.choice(([b"DEL", COUNTER], _script(b"DEL")))


def _script(name: bytes) -> list[bytes]:
    return [b"EVAL", b"return redis.call('%b', KEYS[1])" % name, b"1", COUNTER]


def _resumed(steps: Steps, reply: Reply) -> list[bytes] | None:
    try:
        return steps.send(reply)
    except StopIteration:
        return None


class Restorer(Importer):
    """Imports lists in pieces, each under a new key, and sometimes writes that key in between or gives up."""

    stored = 0

    def _life(self) -> Steps:
        self._lives += 1
        key, flags = b"restored:%d" % self._lives, self._random.choice((0, REPLACE))
        expected: list[bytes] = []
        for number, element in enumerate(ELEMENTS):
            if self._random.random() < 0.15:
                if not isinstance((yield [b"RPUSH", key, b"other"]), int):
                    return
                expected.append(b"other")
            is_last = element is ELEMENTS[-1]
            record = bytes((LIST,)) + encoded_string(key) + encoded_length(1) + encoded_string(element)
            options = b"%d" % (flags | FIRST * (not number) | LAST * is_last)
            if not isinstance(reply := (yield [STAGE, options, b"99", b"99", record, b"{%b}" % key]), list):
                return
            if is_last and not reply[1]:
                if expected and not flags:
                    raise RuleBroken(RULE, f"{key!r} was overwritten without REPLACE")
                expected = [*ELEMENTS]
                self.stored += 1
            if isinstance(found := (yield [b"LRANGE", key, b"0", b"-1"]), list) and found != expected:
                raise RuleBroken(RULE, f"{key!r} is {found!r} after piece {number}, and not {expected!r}")
            if reply[1] or self._random.random() < 0.1:
                return
