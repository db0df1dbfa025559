"""A database of a fork (state_machine/fork) that records which of its keys were changed.

A fork shares the table of versions with the state, because a copy would cost time for every key in it. A transaction
with a script compares versions on the fork, after the writes of other scripts, so it has to check this record too.

Guarantees: ``has_changed`` is true of every key that will lose its version when the fork's writes are applied.
"""

from __future__ import annotations

from kvservice.keyspace.database import Clock, Database
from kvservice.state_machine.fork import ForkedDatabase


class NotingDatabase(ForkedDatabase):
    """One database of a fork that is made while keys have versions."""

    __slots__ = ("_changed", "_is_replaced")

    def __init__(self, base: Database, clock: Clock) -> None:
        super().__init__(base, clock)
        self._changed: set[bytes] = set()
        self._is_replaced = False

    def has_changed(self, key: bytes) -> bool:
        """Return whether a key was changed on the fork."""
        return self._is_replaced or key in self._changed

    def signal_modified(self, key: bytes) -> None:
        """Note that a key changes."""
        self._changed.add(key)
        super().signal_modified(key)

    def flush(self) -> None:
        """Drop every key."""
        self._is_replaced = True
        super().flush()

    def swap(self, other: Database) -> None:
        """Exchange the keys of two databases of one fork."""
        assert isinstance(other, NotingDatabase)
        self._is_replaced = other._is_replaced = True
        super().swap(other)
