"""Lets the indexes that a draft has queried keep its rows while it is paused.

Each pause withdraws the draft's keys and puts them back. If that marked them as dirty, the next query would index all
of them again, and scripts that query and write in turn would take quadratic time.

Guarantees: nobody else sees these rows (``Updater.withdrawn``).
Leaves to the caller: ``resume`` or ``finish`` after each ``pause``.
"""

from __future__ import annotations

from collections.abc import Collection
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    # They load numpy, which the command line does without.
    from kvservice.search.indexes import Indexes
    from kvservice.search.updates import Updater


class DraftIndexes:
    """The indexes that the current draft has queried."""

    def __init__(self) -> None:
        self.queried: dict[Updater, Indexes] = {}
        """Each with the indexes of its database."""

    def add(self, indexes: Indexes, updater: Updater) -> None:
        """Note a query."""
        if updater not in self.queried:
            # A script that creates and drops indexes in a loop must not keep them all.
            self.queried = {each: owner for each, owner in self.queried.items() if each.dropped_bytes is None}
            self.queried[updater] = indexes

    def pause(self, keys: Collection[bytes]) -> None:
        """Prepare for the withdrawal of the draft's keys."""
        for updater in self.queried:
            prefixes = updater.definition.prefixes
            updater.withdrawn = {key: None for key in keys if key.startswith(prefixes)}

    def resume(self) -> None:
        """Go on after the keys have been put back."""
        for updater, indexes in self.queried.items():
            updater.withdrawn = {}
            indexes.note_work(updater)

    def finish(self) -> None:
        """End the draft, which may be paused."""
        for updater, indexes in self.queried.items():
            if updater.dropped_bytes is None:
                updater.mark_withdrawn()
            updater.withdrawn = {}
            indexes.note_work(updater)
        self.queried = {}
