"""Compares a span of the tables of two databases, either of which may still hold expired keys.

Guarantees: values that differ only in their encoding count as different.
Leaves to the caller: walking over the spans (snapshots/reload).
"""

from __future__ import annotations

from kvservice.keyspace.database import Database
from kvservice.keyspace.value_types import content_of, type_of


def have_same(ours: Database, theirs: Database, first: int, end: int, stamp_ms: int) -> bool:
    """Return whether the live keys of a span have the same values, encodings and expiry times in both databases."""
    return _live(ours, first, end, stamp_ms) == _live(theirs, first, end, stamp_ms)


def _live(db: Database, first: int, end: int, stamp_ms: int) -> dict[bytes, tuple[int, object, int | None]]:
    """Return the type, content and expiry time in ms of each live key in a span."""
    values, times = db.table.entries_in(first, end, None, stamp_ms)
    return {
        key: (type_of(value).code, content_of(value), due_ms)
        for (key, value), due_ms in zip(values.items(), times or [None] * len(values), strict=True)
    }
