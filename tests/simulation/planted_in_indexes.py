"""Planted bugs of secondary indexes."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from unittest.mock import patch

from kvservice.keyspace import database
from kvservice.search.content import Index, Indexes
from tests.simulation.planted_between_paths import edited


@contextmanager
def queries_without_catching_up() -> Iterator[None]:
    """A query leaves the dirty keys to the background work, unless one is gone: returning that would only raise."""
    is_gone = "any(db.peek(key) is None for key in index.dirty.items(0, len(index.dirty)))"
    with edited(Indexes, "catch_up", "(True, False)", f"({is_gone}, False)"):
        yield


@contextmanager
def keeps_its_indexes_when_it_installs_a_snapshot() -> Iterator[None]:
    """The rows are still those of the old keys."""
    swapped = [name for name in database.SWAPPED if name != "indexes"]
    with patch.object(database, "SWAPPED", swapped), edited(database.Database, "clear", "self.drop_indexes()", ""):
        yield


@contextmanager
def keeps_the_postings_of_old_values() -> Iterator[None]:
    """Until the key is deleted, only the comparison with a fresh index shows it, because queries test each row."""
    with edited(Index, "_post", "if before is None else", "if before is None or after is not None else"):
        yield
