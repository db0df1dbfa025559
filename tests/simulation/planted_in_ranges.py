"""Planted bugs of ranges of keys.

Guarantees: outside of its context nothing is changed.
Leaves to the caller: running a simulation in it (tests/simulation/test_planted_bugs.py).
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from unittest.mock import patch

from kvservice.commands.internal import key_ranges
from kvservice.keyspace.database import Database


@contextmanager
def removes_ranges_by_what_a_node_still_stores() -> Iterator[None]:
    """Keys whose deadline has passed count where the node has not dropped them yet."""

    def first_stored(_caches: object, db: Database, first: bytes, end: bytes | None, count: int) -> list[bytes]:
        return sorted(key for key in db.table if first <= key and (end is None or key < end))[:count]

    with patch.object(key_ranges, "first_live", first_stored):
        yield
