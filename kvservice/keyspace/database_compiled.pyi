"""Loops over a database. The .pxd file has the functions that other compiled modules use."""

from typing import Any

from kvservice.keyspace.database import Database
from kvservice.keyspace.values import Value

def exchange_keys(db: Database, images: dict[bytes, tuple[Value | None, int | None]]) -> None:
    """Swap the value and expiry time of each key with its image. No snapshot, long read or listener is told."""

def slots_in_use(tables: list[Any], slot_range: int, unused: object) -> list[int]:
    """Return the slots of a range that have a table of their own, of values or of expiry times."""
