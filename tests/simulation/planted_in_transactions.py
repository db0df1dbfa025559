"""Planted bugs of transactions: what makes them more than commands that come together.

Guarantees: outside of its context nothing is changed.
Leaves to the caller: running a simulation in it (tests/simulation/test_planted_bugs.py).
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import Any
from unittest.mock import patch

from kvservice.dispatch.router import Router
from kvservice.dispatch.scripts.runs import ScriptRuns
from kvservice.dispatch.watched_execs import WatchedExecs
from kvservice.keyspace.database import Database
from kvservice.protocol.reply import OK, Reply
from kvservice.protocol.table import Args
from kvservice.state_machine.machine import Machine
from kvservice.state_machine.tables.watched_keys import Watch, WatchTable
from replication.node import Node
from tests.simulation.planted_between_paths import edited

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
    """A leader that does not know a watch believes that nothing has changed."""
    is_intact = WatchTable.is_intact

    def believe(watches: WatchTable, name: bytes, databases: Sequence[Database]) -> bool:
        watches._watches.setdefault(name, Watch())
        return is_intact(watches, name, databases)

    with patch.object(WatchTable, "is_intact", believe), patch.object(WatchTable, "may_be_intact", lambda *_: True):
        yield


@contextmanager
def checks_watches_before_the_log_is_applied() -> Planted:
    """The leader does not wait for the entries that it has proposed, which may change a watched key."""
    with edited(Router, "_check_execs", "if machine.finished_index != node.last_index:", "if machine.is_paused:"):
        yield


@contextmanager
def checks_the_watches_of_one_entry_apart() -> Planted:
    """An EXEC passes although one before it in the same entry changes a watched key."""
    with patch.object(WatchedExecs, "_note_changes", lambda *_: True):
        yield


@contextmanager
def retries_an_exec_without_its_watch() -> Planted:
    """An EXEC that has passed the check keeps that result, even if its entry is lost."""
    with edited(WatchedExecs, "fill", "batch.append(call, payload)", "batch.append(checked(call), payload)"):
        yield


@contextmanager
def checks_watches_apart_from_the_draft() -> Planted:
    """An EXEC with a script passes although a script before it in the same entry changes a watched key."""
    with edited(ScriptRuns, "_checked", "self._draft.journal.has_changed", "lambda *_: False"):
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
    with (
        patch.object(WatchTable, "is_intact", lambda watches, name, _databases: name in watches),
        patch.object(WatchTable, "may_be_intact", WatchTable.__contains__),
    ):
        yield
