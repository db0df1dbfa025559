"""Simulated clients that send MULTI transactions, some of them guarded by Redis WATCH.

An EXEC is checked as one atomic operation on a cell's keys. A guarded one also includes the reads made after WATCH,
because the watched keys must not have changed since.
"""

from __future__ import annotations

from collections.abc import Callable
from random import Random
from typing import Final

from kvservice.errors import RequestError, TransactionAborted
from kvservice.protocol.reply import ErrorReply, NullArray, Reply, Status
from kvservice.simulation.answers import answer_of
from kvservice.simulation.clients import Client, Plan, Server
from kvservice.simulation.clock import VirtualClock
from kvservice.simulation.history import Answer
from kvservice.simulation.ledger import Cell, Ledger, OpenOperation

WATCHING_SHARE: Final = 0.5
"""The share of transactions that use WATCH."""
SCRIPTED_SHARE: Final = 0.3
"""The share of those that end with a script, so that their watch is checked on a draft."""
IDLE_SCRIPT: Final = [b"EVAL", b"return 1", b"0"]


class Transactor(Client):
    """A client that sends transactions."""

    _watched: Cell | None = None
    """The cell whose keys the client is watching."""
    _seen: list[Answer]
    """The values read from those keys."""
    _before: list[Answer]
    """The values that the last guarded transaction was based on."""
    _written: OpenOperation | None = None
    """The history operation of that transaction."""
    _has_script = False
    """Whether it ends with IDLE_SCRIPT."""

    def _plan(self) -> Plan:
        """Choose what to send next: a transaction, or the WATCH and reads that guard the next one."""
        last = self._ledger.last_read(self.name)
        if last is not None:
            return [(last, last.args)]
        if self.is_closing:
            return []
        cell, self._watched = self._watched, None
        if cell is not None and len(self._seen) == len(cell.keys) and self._ledger.takes(cell):
            seen, self._seen = self._seen, []
            self._value_counter += 1
            value = b"%b.%d" % (self.name.encode(), self._value_counter)
            writes = [cell.workload.put(key, value) for key in cell.keys]
            # Reads come first, in the order in which `_take` assembles the results.
            asked = self._written = self._ledger.ask(cell, self.name, _reads(cell) + writes)
            self._before = seen
            self._has_script = self._random.random() < SCRIPTED_SHARE
            inside = [*writes, IDLE_SCRIPT] if self._has_script else writes
            return [(None, [b"MULTI"]), *((None, command) for command in inside), (asked, [b"EXEC"])]
        if self._random.random() < WATCHING_SHARE:
            self._watched, self._seen = self._ledger.choose(), []
            return [(None, [b"WATCH", *self._watched.keys]), *((None, read) for read in _reads(self._watched))]
        asked = self._ledger.transaction(self.name)
        return [(None, [b"MULTI"]), *((None, command) for command in asked.commands), (asked, [b"EXEC"])]

    def _take(self, asked: OpenOperation | None, reply: Reply) -> bool:
        """Record a reply; return False if the client should try another node."""
        if asked is None:
            if isinstance(reply, ErrorReply):
                # WATCH may have been refused.
                self._watched = None
            elif self._watched is not None and not isinstance(reply, Status):
                self._seen.append(answer_of(self._watched.workload.whole, reply))
            return super()._take(None, reply)
        if isinstance(reply, NullArray) or (
            isinstance(reply, ErrorReply) and isinstance(reply.cause, (TransactionAborted, RequestError))
        ):
            self._ledger.not_applied(asked)
            return True
        if isinstance(reply, list) and not asked.is_last:
            if asked is self._written and self._has_script:
                reply = reply[:-1]
            commands = asked.commands[-len(reply) :]
            answers = [answer_of(command, part) for command, part in zip(commands, reply, strict=True)]
            self._ledger.answered(asked, [*self._before, *answers] if asked is self._written else answers)
            return True
        return super()._take(asked, reply)

    def _leave(self) -> None:
        self._watched = None
        super()._leave()


def _reads(cell: Cell) -> list[list[bytes]]:
    return [cell.workload.read(key) for key in cell.keys]


def transactors(
    count: int, seed: int, clock: VirtualClock, ledger: Ledger, servers: Callable[[], list[Server]], pause_us: int
) -> list[Transactor]:
    """Return ``count`` transaction clients. Each has its own random source, so other seeds are unaffected."""
    return [Transactor(f"t{at}", clock, Random(f"{seed} {at}"), ledger, servers, pause_us) for at in range(count)]
