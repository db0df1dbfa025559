"""Simulated clients that send transactions: some at once, some that rest on what they have read and watch.

An EXEC is judged as one operation on the keys of a cell: all its commands take effect together, or none. One that rests
on watched keys counts as an operation that read them too: nothing may have changed since.
"""

from __future__ import annotations

from collections.abc import Callable
from random import Random
from typing import Final

from kvservice.errors import RequestError, TransactionAborted
from kvservice.protocol.reply import ErrorReply, NullArray, Reply, Status
from kvservice.simulation.answers import answer_of
from kvservice.simulation.clients import Client, Door, Plan
from kvservice.simulation.clock import VirtualClock
from kvservice.simulation.history import Answer
from kvservice.simulation.ledger import Asked, Cell, Ledger

TRANSACTIONS_EVERY: Final = 4
"""Of the seeds that decide everything, each such one has a client with transactions."""
WATCHING_SHARE: Final = 0.5
"""Of the transactions, those that rest on what was read."""


class Transactor(Client):
    """One such client."""

    _watched: Cell | None = None
    """The cell whose keys it watches and has read."""
    _seen: list[Answer]
    """What it has read of them."""
    _before: list[Answer]
    """What it had read when it sent its newest transaction that rests on something."""
    _written: Asked | None = None
    """The operation that rests on that."""

    def _plan(self) -> Plan:
        """Choose what to send next: a transaction, or the reads that the next one will rest on."""
        last = self._ledger.last_read(self.name)
        if last is not None:
            return [(last, last.args)]
        if self.is_closing:
            return []
        cell, self._watched = self._watched, None
        if cell is not None and len(self._seen) == len(cell.keys) and self._ledger.takes(cell):
            seen, self._seen = self._seen, []
            self._chores += 1
            value = b"%b.%d" % (self.name.encode(), self._chores)
            writes = [cell.workload.put(key, value) for key in cell.keys]
            # In the order in which the answers will be put together.
            asked = self._written = self._ledger.ask(cell, self.name, _reads(cell) + writes)
            self._before = seen
            return [(None, [b"MULTI"]), *((None, write) for write in writes), (asked, [b"EXEC"])]
        if self._random.random() < WATCHING_SHARE:
            self._watched, self._seen = self._ledger.choose(), []
            return [(None, [b"WATCH", *self._watched.keys]), *((None, read) for read in _reads(self._watched))]
        asked = self._ledger.transaction(self.name)
        return [(None, [b"MULTI"]), *((None, command) for command in asked.commands), (asked, [b"EXEC"])]

    def _take(self, asked: Asked | None, reply: Reply) -> bool:
        """Note a reply; False if another node may serve better."""
        if asked is None:
            if isinstance(reply, ErrorReply):
                # Nothing is watched where WATCH was refused, as while a member is too old.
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
    count: int, seed: int, clock: VirtualClock, ledger: Ledger, doors: Callable[[], list[Door]], pause_us: int
) -> list[Transactor]:
    """Return some such clients. Their chance is their own: seeds without them mean what they did before."""
    return [Transactor(f"t{at}", clock, Random(f"{seed} {at}"), ledger, doors, pause_us) for at in range(count)]
