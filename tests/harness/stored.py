"""Lists what a database stores, for tests that look at all of it after every command."""

from __future__ import annotations

from kvservice.keyspace.database import Database
from kvservice.keyspace.key_table import PLACES
from kvservice.keyspace.values import Value


def stored_keys(db: Database, slot: int) -> set[bytes]:
    """Return the keys of a slot, expired ones too."""
    return {key for keys in db.batches(slot) for key in keys}


def stored_items(db: Database) -> list[tuple[bytes, Value]]:
    """Return all keys with their values, expired ones too."""
    return list(db.table.entries_in(0, PLACES)[0].items())


def stored_times(db: Database) -> dict[bytes, int]:
    """Return the expiry times of all keys that have one, those that have passed too."""
    values, times = db.table.entries_in(0, PLACES)
    return {key: time_ms for key, time_ms in zip(values, times or (), strict=False) if time_ms is not None}
