"""Planted bugs of transactions: what makes them more than commands that come together.

Guarantees: outside of its context nothing is changed.
Leaves to the caller: running a simulation in it (tests/simulation/test_planted_bugs.py).
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import Any
from unittest.mock import patch

from kvservice.keyspace.database import Database
from kvservice.protocol.reply import OK, Reply
from kvservice.protocol.table import Args
from kvservice.state_machine.machine import Machine
from kvservice.state_machine.tables.watched_keys import WatchTable
from replication.node import Node

Planted = Iterator[None]


@contextmanager
def applies_a_transaction_in_part() -> Planted:
    """The last command of one entry in five is answered and not run, on every node alike."""
    call_all = Machine._call_all

    def in_part(machine: Machine, commands: list[Args], *more: Any) -> list[Reply]:
        if machine.index % 5 or not commands or commands[-1][0] != b"SET":
            return call_all(machine, commands, *more)
        return [*call_all(machine, commands[:-1], *more), OK]

    with patch.object(Machine, "_call_all", in_part):
        yield


@contextmanager
def forgets_watches_at_a_failover() -> Planted:
    """Who watches what is known for one term; an EXEC in the next one believes that nothing has changed."""
    begin_entry = Machine.begin_entry
    end = WatchTable.end

    def begin_anew(machine: Machine, index: int, term: int, stamp_ms: int, payload: bytes) -> None:
        if term != machine.term:
            watches = machine.tables.of(WatchTable)
            watches.forget_others(b"", b"")
        begin_entry(machine, index, term, stamp_ms, payload)

    def believe(watches: WatchTable, name: bytes, databases: Sequence[Database]) -> bool:
        return name not in watches._watches or end(watches, name, databases)

    with patch.object(Machine, "begin_entry", begin_anew), patch.object(WatchTable, "end", believe):
        yield


@contextmanager
def gives_scripts_a_clock_of_their_own() -> Planted:
    """What scripts have written is logged with the time of the moment, and not with the time that they saw."""
    propose = Node.propose

    def with_another_time(node, kind, payload, batch, _stamp_ms=0, **options):
        return propose(node, kind, payload, batch, **options)

    with patch.object(Node, "propose", with_another_time):
        yield


@contextmanager
def runs_transactions_whose_keys_changed() -> Planted:
    """EXEC does not look at what its caller watches."""
    end = WatchTable.end

    def believe(watches: WatchTable, name: bytes, databases: Sequence[Database]) -> bool:
        end(watches, name, databases)
        return True

    with patch.object(WatchTable, "end", believe):
        yield
