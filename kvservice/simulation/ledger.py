"""Hands out keys to the simulated clients, records their histories and checks them for linearizability.

A cell is one key, or two keys of one type that are used together. It accepts OPERATIONS operations. When all have ended
and its final reads are answered, its history is checked and discarded. This bounds memory and keeps each check small.

States of a cell: open → full → (final reads) → checked.

Guarantees: a history that is not linearizable raises `RuleBroken`. Every acknowledged write is in a checked history or
in a cell that is still to be checked.
Leaves to the caller: sending the operations and reporting their outcomes.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Sequence
from random import Random
from typing import Final

from kvservice.simulation.history import Answer, History
from kvservice.simulation.linearizability import check
from kvservice.simulation.models import READS
from kvservice.simulation.rules import RuleBroken
from kvservice.simulation.workloads import STRINGS, Workload

CELLS: Final = 4
"""The number of open cells. It is small so that clients contend for the same keys."""
OPERATIONS: Final = 40
UNCERTAIN_MAX: Final = 7
"""A cell closes at this many writes with pending or unknown outcomes, because the checker tries every order."""
SPENT_MAX: Final = 1_000


class Cell:
    """One or two keys and their history. ``waiting`` counts open operations, ``uncertain`` writes without a result."""

    def __init__(self, number: int, keys: tuple[bytes, ...], workload: Workload) -> None:
        self.number = number
        self.keys = keys
        self.workload = workload
        commands = [workload.read(key) for key in keys]
        self.reads = [commands] if workload.reads_at_once else [[command] for command in commands]
        """The sequence of operations that reads the whole cell."""
        self.read = 0
        """How many of those final reads have been answered."""
        self.history = History()
        self.waiting = 0
        self.uncertain = 0
        self.taken = 0
        self.acknowledged = 0

    @property
    def is_full(self) -> bool:
        """Whether it takes no more operations."""
        return self.taken >= OPERATIONS


class OpenOperation:
    """An operation that a client waits for."""

    __slots__ = ("args", "cell", "commands", "is_last", "number")

    def __init__(self, cell: Cell, number: int, args: list[bytes], commands: list[list[bytes]], is_last: bool) -> None:
        self.cell = cell
        self.is_last = is_last
        """Whether this is one of the final reads before the cell is checked."""
        self.number = number
        self.args = args
        """The command as it is sent."""
        self.commands = commands
        """The same as single-key commands, for the checker."""

    @property
    def is_read(self) -> bool:
        """Whether it changes nothing."""
        return all(args[0] in READS for args in self.commands)


class Ledger:
    """All cells of a run."""

    def __init__(self, random: Random, workloads: Sequence[Workload] = (STRINGS,)) -> None:
        self.judged = 0
        self.operations = 0
        self.acknowledged = 0
        """The number of acknowledged writes in checked histories."""
        self.undecided = 0
        self.unknown = 0
        self.answered_writes = 0
        """The number of acknowledged writes, checked or not."""
        self.spent: deque[bytes] = deque(maxlen=SPENT_MAX)
        """Keys of checked cells. Deleting them keeps a long run below maxmemory."""
        self._random = random
        self._workloads = workloads
        self._order = 0
        self._last_cell = 0
        self._values = 0
        self._open = [self._new_cell() for _ in range(CELLS)]
        self._full: list[Cell] = []

    def _new_cell(self) -> Cell:
        self._last_cell += 1
        tag = b"{k%d}" % self._last_cell
        keys = (tag + b"a", tag + b"b") if self._random.random() < 0.25 else (b"k%d" % self._last_cell,)
        return Cell(self._last_cell, keys, self._workloads[self._last_cell % len(self._workloads)])

    @property
    def has_collections(self) -> bool:
        """Whether there are keys of other types than strings."""
        return len(self._workloads) > 1

    def _now(self) -> int:
        # A counter gives every call and return a distinct time, in their real order.
        self._order += 1
        return self._order

    # ---- starting operations

    def next(self, client: str, *, only_reads: bool = False) -> OpenOperation:
        """Choose an operation and record its call."""
        cell = self.choose()
        commands = cell.reads[cell.taken % len(cell.reads)] if only_reads else self._commands(cell)
        return self.ask(cell, client, commands)

    def choose(self) -> Cell:
        """Return a random open cell."""
        return self._open[self._random.randrange(len(self._open))]

    def takes(self, cell: Cell) -> bool:
        """Return whether a cell is still open."""
        return cell in self._open

    def transaction(self, client: str) -> OpenOperation:
        """Choose three commands on one cell and record their call as one atomic operation."""
        cell = self.choose()
        return self.ask(cell, client, [self._command(cell) for _ in range(3)])

    def ask(self, cell: Cell, client: str, commands: list[list[bytes]]) -> OpenOperation:
        """Record the call of an atomic operation on an open cell, and replace the cell if it is now full."""
        asked = self._asked(cell, client, commands, is_last=False)
        cell.uncertain += not asked.is_read
        if cell.uncertain >= UNCERTAIN_MAX:
            cell.taken = OPERATIONS
        if cell.is_full:
            self._full.append(cell)
            self._open[self._open.index(cell)] = self._new_cell()
        return asked

    def last_read(self, client: str) -> OpenOperation | None:
        """Start the next final read of a full cell that has no open operation, or return None."""
        for position, cell in enumerate(self._full):
            if not cell.waiting:
                del self._full[position]
                return self._asked(cell, client, cell.reads[cell.read], is_last=True)
        return None

    def close_all(self) -> None:
        """Close every cell that has been used."""
        for position, cell in enumerate(self._open):
            if cell.taken:
                cell.taken = OPERATIONS
                self._full.append(cell)
                self._open[position] = self._new_cell()

    @property
    def is_settled(self) -> bool:
        """Whether every used cell has been checked."""
        return not self._full and not any(cell.taken for cell in self._open)

    def _asked(self, cell: Cell, client: str, commands: list[list[bytes]], *, is_last: bool) -> OpenOperation:
        cell.waiting += 1
        cell.taken += 1
        number = cell.history.called(client, commands, self._now())
        return OpenOperation(cell, number, self._joined(commands), commands, is_last)

    def _joined(self, commands: list[list[bytes]]) -> list[bytes]:
        if len(commands) == 1:
            return commands[0]
        if commands[0][0] == b"GET":
            return [b"MGET", *(args[1] for args in commands)]
        return [b"MSET", *(part for args in commands for part in args[1:])]

    def _commands(self, cell: Cell) -> list[list[bytes]]:
        draw = self._random.random()
        if len(cell.keys) > 1 and cell.workload.reads_at_once and draw < 0.5:
            if draw < 0.25:
                return cell.reads[0]
            return [cell.workload.put(key, self._value()) for key in cell.keys]
        return [self._command(cell)]

    def _command(self, cell: Cell) -> list[bytes]:
        return cell.workload.choose(self._random, self._random.choice(cell.keys), cell.keys, self._value)

    def _value(self) -> bytes:
        self._values += 1
        return b"%d" % self._values

    # ---- outcomes

    def answered(self, asked: OpenOperation, answers: Sequence[Answer]) -> None:
        """Record an operation's results, and check its cell after the last final read."""
        cell = asked.cell
        cell.history.answered(asked.number, answers, self._now())
        if not asked.is_read:
            cell.uncertain -= 1
            cell.acknowledged += 1
            self.answered_writes += 1
        cell.waiting -= 1
        if asked.is_last:
            cell.read += 1
            if cell.read == len(cell.reads):
                self._judge(cell)
            else:
                self._full.append(cell)

    def not_applied(self, asked: OpenOperation) -> None:
        """Record that an operation was refused and certainly had no effect."""
        cell = asked.cell
        cell.history.not_applied(asked.number)
        cell.uncertain -= not asked.is_read
        # Otherwise a long outage would fill cells with refused operations.
        cell.taken -= not cell.is_full
        self._failed(asked)

    def lost(self, asked: OpenOperation) -> None:
        """Record that an operation's outcome is unknown."""
        self.unknown += 1
        asked.cell.history.unknown(asked.number)
        self._failed(asked)

    def _failed(self, asked: OpenOperation) -> None:
        asked.cell.waiting -= 1
        if asked.is_last:
            self._full.append(asked.cell)

    def _judge(self, cell: Cell) -> None:
        verdict = check(cell.history.operations())
        if verdict.violations:
            raise RuleBroken("linearizability", "\n".join(map(str, verdict.violations)))
        self.spent += cell.keys
        self.judged += 1
        self.operations += verdict.operations
        self.acknowledged += cell.acknowledged
        self.undecided += bool(verdict.undecided)
