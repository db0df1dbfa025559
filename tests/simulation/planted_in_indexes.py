"""Planted bugs of secondary indexes."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

from kvservice.search.content import Index, Indexes
from kvservice.state_machine.machine import Machine
from tests.simulation.planted_between_paths import edited


@contextmanager
def queries_without_catching_up() -> Iterator[None]:
    """A query leaves the dirty keys to the background work."""
    with edited(Indexes, "catch_up", "(True, False)", "(False,)"):
        yield


@contextmanager
def keeps_its_indexes_when_it_installs_a_snapshot() -> Iterator[None]:
    """The rows are still those of the old keys."""
    replacing = "ours.clear()\n        ours.swap(theirs)"
    with edited(
        Machine, "replace_by", replacing, f"kept, ours.indexes = ours.indexes, None; {replacing}; ours.indexes = kept"
    ):
        yield


@contextmanager
def keeps_the_postings_of_old_values() -> Iterator[None]:
    """Queries stay right, because they test each row. Only the comparison with a fresh index shows it."""
    with edited(Index, "_post", "if before is None else", "if before is None or after is not None else"):
        yield
