"""Finds the keys of new indexes. One scan serves all that are being built, as thousands are after a start.

The scan goes round the slots, and an index takes part from wherever it is until it has seen each slot once. A key that
changes meanwhile is dirty, so it does not matter whether the scan finds it.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from kvservice.keyspace.database import Database
from kvservice.keyspace.key_table import PLACES
from kvservice.keyspace.values import cost_of
from kvservice.search.updates import Updater

SCANNED_KEYS: Final = 200
"""In one step."""


class Scan:
    """The scan of one database."""

    def __init__(self) -> None:
        self.ends: dict[Updater, int] = {}
        """The indexes that take part, the oldest first, each with the position at which it has all its keys."""
        self._position = 0
        """How many places of the table have been listed, in all rounds."""
        self._listed: list[bytes] = []

    def add(self, updater: Updater) -> None:
        """Let an index take part."""
        self.ends[updater] = self._position + PLACES

    def share_left(self, updater: Updater) -> float:
        """Return the share of the table that an index has yet to see."""
        return max(0, self.ends.get(updater, 0) - self._position) / PLACES

    def keys_left(self, db: Database, updater: Updater) -> int:
        """Estimate how many keys have yet to be looked at for an index; 0 only if the scan has found them all."""
        if updater.is_scanned:
            return 0
        return 1 + len(self._listed) + int(db.key_count * self.share_left(updater))

    def step(self, db: Database, covering: Callable[[bytes], list[Updater]]) -> dict[Updater, None]:
        """Look at some more keys; return the indexes that have got work."""
        if not self._listed:
            self._list_keys(db)
        keys = self._listed[-SCANNED_KEYS:]
        del self._listed[-SCANNED_KEYS:]
        affected: dict[Updater, None] = {}
        for key in keys:
            for updater in covering(key):
                value = None if updater.is_scanned else db.table.object_at(key)
                if value is not None and type(value) in updater.index.schema.types:
                    updater.unbuilt.append(key)
                    updater.found_bytes += cost_of(value)
                    affected[updater] = None
        while self.ends and not self._listed and next(iter(self.ends.values())) <= self._position:
            updater = next(iter(self.ends))
            del self.ends[updater]
            updater.is_scanned = True
            affected[updater] = None
        return affected

    def _list_keys(self, db: Database) -> None:
        first = self._position % PLACES
        end = min(PLACES, first + next(iter(self.ends.values())) - self._position)
        end = db.table.advance(first, end, SCANNED_KEYS)
        self._listed = db.table.keys_in(first, end)
        self._position += end - first
