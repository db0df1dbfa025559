"""The clients of a run with shards. Their keys lie in a few slots, so that every move concerns them.

Histories are checked as with one shard (simulation/ledger). In addition:

    a request id counts once   an increment that is sent again, also after moves, gets its first reply
    order within a slot        the commands of a pipeline that run, run in their order
    any node serves            a connection to the plain port never gets MOVED (simulation/clients)

Guarantees: a wrong reply raises `RuleBroken`.
Leaves to the caller: choosing whether a connection is relayed or redirected. After MOVED a client tries any other node.
"""

from __future__ import annotations

from collections.abc import Callable
from random import Random
from typing import Final

from kvservice.commands.internal.request_ids import GROWING
from kvservice.keyspace.slots import slot_of
from kvservice.protocol.reply import ErrorReply, Reply
from kvservice.simulation.clients import Client, Plan, Server
from kvservice.simulation.clock import VirtualClock
from kvservice.simulation.ledger import Cell, Ledger, OpenOperation
from kvservice.simulation.mixers import BALLAST_BYTES
from kvservice.simulation.rules import RuleBroken
from kvservice.simulation.scripters import COMMANDS, Scripter
from kvservice.state_machine.tables.request_ids import prefix_for

TAGS: Final = (b"{a}", b"{b}", b"{c}", b"{d}", b"{e}")
"""The unchecked commands of the basic client use {c} and {d}."""
USED_SLOTS: Final = tuple(map(slot_of, TAGS))
FIRST_KEY_AT: Final = 5
"""In ``EVAL <COMMANDS> 0 <count> <name> <key> …``."""


class TaggedLedger(Ledger):
    """A ledger whose cells lie in USED_SLOTS."""

    def _new_cell(self) -> Cell:
        cell = super()._new_cell()
        tag = TAGS[self._random.randrange(len(TAGS))]
        return Cell(cell.number, tuple(tag + key.translate(None, b"{}") for key in cell.keys), cell.workload)


class DeclaringScripter(Scripter):
    """Its scripts declare their first key, which gives them a slot."""

    def _send(self, plan: Plan) -> None:
        undeclared = [b"EVAL", COMMANDS, b"0"]
        super()._send(
            [
                (asked, [b"EVAL", COMMANDS, b"1", args[FIRST_KEY_AT], *args[3:]] if args[:3] == undeclared else args)
                for asked, args in plan
            ]
        )


class Filler(Client):
    """Writes large values with the earliest expiry times, so that shards reach maxmemory and evict these."""

    def _plan(self) -> Plan:
        key = b"%bballast%d" % (self._random.choice(TAGS), self._random.randrange(20))
        commands = [[b"MULTI"], [b"SETRANGE", key, b"%d" % BALLAST_BYTES, b"x"], [b"PEXPIRE", key, b"3000"], [b"EXEC"]]
        return [] if self.is_closing else [(None, args) for args in commands]


class Repeater(Client):
    """A client that increments counters under request ids, and checks the order of its pipelines.

    Each needs a database of its own, because the counters of all have the same names.
    """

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
        self.repetitions = 0
        """How many requests got their reply a second time."""
        self._counts = dict.fromkeys(TAGS, 0)
        """The last acknowledged value of each counter. The request that leads to a value is named after it."""
        self._increment: tuple[bytes, int] | None = None
        """The counter and the value of the request that is being sent."""
        self._length = 0
        """Of the list that the current pipeline pushes to."""

    def _plan(self) -> Plan:
        if self.is_closing:
            return []
        tag, draw, name = self._random.choice(TAGS), self._random.random(), self.name.encode()
        if draw < 0.3:
            self._increment, self._length = None, 0
            self._value_counter += 1
            key = b"%b%b order %d" % (tag, name, self._value_counter)
            return [(None, args) for args in [[b"RPUSH", key, b""] for _ in range(4)] + [[b"UNLINK", key]]]
        count = self._counts[tag]
        value = self._random.randint(1, count) if count and draw < 0.6 else count + 1
        self._increment = tag, value
        # Some attempts lack the user's prefix, like the ids that a cluster may still hold from before they had owners.
        request_id = (prefix_for(name) if 0.4 < draw < 0.9 else b"") + b"%b%b %d" % (tag, name, value)
        return [(None, [GROWING, request_id, b"INCR", tag + b"counter"])]

    def _take(self, asked: OpenOperation | None, reply: Reply) -> bool:
        """Check a reply; return False if the client should try another node."""
        if isinstance(reply, ErrorReply):
            # A push of unknown outcome may still run, before or after the following ones.
            return super()._take(asked, reply)
        if self._increment is not None:
            tag, value = self._increment
            if reply != value:
                raise RuleBroken(
                    "a request id counts once", f"{self.name} gets {reply!r} for increment {value}, {tag!r}"
                )
            self.repetitions += value <= self._counts[tag]
            self._counts[tag] = max(value, self._counts[tag])
        elif self._session is not None and self._session.sent:
            if not isinstance(reply, int) or reply <= self._length:
                raise RuleBroken("order within a slot", f"{self.name} gets the length {reply!r} after {self._length}")
            self._length = reply
        return True
