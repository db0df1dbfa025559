"""Reads old log entries from disk, for a lagging peer and for the replay after a restart.

Guarantees: a result has at least one entry, or is an error. It exceeds ``bytes_max`` by at most one entry.
Leaves to the caller: keeping these blocking reads off the event loop (replication/threaded_reader).
"""

from __future__ import annotations

from collections.abc import Callable

from persistence.errors import Damaged, StorageError
from replication.core.messages import Entry
from replication.ports import Fetched, LogStore

PAUSE_ENTRIES = 32
"""A pause after so many entries: a third of a millisecond."""


def read_entries(
    storage: LogStore, from_index: int, to_index: int, bytes_max: int, pause: Callable[[], None] | None = None
) -> list[Entry] | StorageError:
    """Return entries from ``from_index`` on, at least one and up to about ``bytes_max`` of payload, or the error.

    ``pause`` is called every PAUSE_ENTRIES.
    """
    entries: list[Entry] = []
    size = 0
    try:
        for entry in storage.entries(from_index, to_index):
            entries.append(entry)
            size += len(entry.payload)
            if size >= bytes_max:
                break
            if pause is not None and len(entries) % PAUSE_ENTRIES == 0:
                pause()
    except StorageError as error:
        # Return the entries before the damage. The next read starts at the damage and reports it.
        return entries or error
    return entries or Damaged("the log", 0, f"it does not hold the entry {from_index}")


class InlineReader:
    """Reads synchronously, for a node without an event loop."""

    def __init__(self, storage: LogStore) -> None:
        self._storage = storage

    def read(self, from_index: int, to_index: int, bytes_max: int, done: Fetched) -> None:
        """Read entries from ``from_index`` on; ``done`` gets them, or the error, in this call."""
        done(read_entries(self._storage, from_index, to_index, bytes_max))
