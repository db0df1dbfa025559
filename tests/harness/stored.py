"""Lists what a database stores, for tests that look at all of it after every command."""

from __future__ import annotations

from kvservice.keyspace.database import Database
from kvservice.keyspace.key_table import PLACES
from kvservice.keyspace.values import Value


def stored_items(db: Database) -> list[tuple[bytes, Value]]:
    """Return all keys with their values, expired ones too."""
    return list(db.table.entries_in(0, PLACES)[0].items())
