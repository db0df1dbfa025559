"""Finds the keys of new indexes. One scan serves all that are being built, as thousands are after a start.

The scan goes round the slots, and an index takes part from wherever it is until it has seen each slot once. A key that
changes meanwhile is dirty, so it does not matter whether the scan finds it.
"""

from __future__ import annotations

from collections.abc import Callable
from itertools import compress
from typing import Final

from kvservice.keyspace.database import Database
from kvservice.keyspace.slots import SLOTS, slot_of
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
        """How many slots have been listed, in all rounds."""
        self._listed: list[bytes] = []

    def add(self, updater: Updater) -> None:
        """Let an index take part."""
        self.ends[updater] = self._position + SLOTS

    def share_left(self, updater: Updater) -> float:
        """Return the share of the slots that an index has yet to see."""
        return max(0, self.ends.get(updater, 0) - self._position) / SLOTS

    def keys_left(self, db: Database, updater: Updater) -> int:
        """Estimate how many keys have yet to be looked at for an index; 0 only if the scan has found them all."""
        if updater.is_scanned:
            return 0
        return 1 + len(self._listed) + int(db.key_count * self.share_left(updater))

    def step(self, db: Database, covering: Callable[[bytes], list[Updater]]) -> dict[Updater, None]:
        """Look at some more keys; return the indexes that have got work."""
        if not self._listed:
            self._list_slots(db)
        keys = self._listed[-SCANNED_KEYS:]
        del self._listed[-SCANNED_KEYS:]
        affected: dict[Updater, None] = {}
        for key in keys:
            for updater in covering(key):
                value = None if updater.is_scanned else db.values[slot_of(key)].get(key)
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

    def _list_slots(self, db: Database) -> None:
        first = self._position % SLOTS
        count = 1 + SLOTS * SCANNED_KEYS // (1 + db.key_count)
        count = min(count, SLOTS - first, next(iter(self.ends.values())) - self._position)
        for slot in compress(range(first, first + count), db.values[first : first + count]):
            self._listed += db.values[slot]
        self._position += count
