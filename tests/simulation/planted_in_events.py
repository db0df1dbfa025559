"""Planted bugs of the history of changes: what nodes tell those who watch keys.

Guarantees: outside of its context nothing is changed.
Leaves to the caller: running a simulation in it (tests/simulation/test_planted_bugs.py).
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from unittest.mock import patch

from kvservice.state_machine.tables.history import History


@contextmanager
def begins_its_history_before_its_snapshot() -> Iterator[None]:
    """A node that has loaded a snapshot says that it has all changes before it too."""
    restart = History.restart

    def pretend(history: History, index: int) -> None:
        restart(history, index)
        history.first = (0, 0)

    with patch.object(History, "restart", pretend):
        yield


@contextmanager
def counts_places_of_changes_by_itself() -> Iterator[None]:
    """The place of a change depends on what this node was asked before."""
    capture = History.capture

    def count(history, db, key):  # type: ignore[no-untyped-def]
        capture(history, db, key)
        if len(history) % 7 == 3:
            history._place += 1

    with patch.object(History, "capture", count):
        yield
