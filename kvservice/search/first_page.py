"""Picks the matches that enter an aggregation, so that a first page costs about what it does in FT.SEARCH.

If no FILTER or GROUPBY comes before the first SORTBY or LIMIT, most matches need not pass any step. A page without
SORTBY gets exactly its rows. One with SORTBY gets those that may be on it, if the index knows the order of its first
property: a number, a distance, the score, the key, or a SORTABLE tag or text.

Guarantees: the results and the total are those that all matches would give.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import partial
from itertools import islice
from typing import Final

import numpy as np
from pyroaring import BitMap

from kvservice.search.content import Index, place_of
from kvservice.search.definitions import NUMERIC
from kvservice.search.filters import where
from kvservice.search.loading import KEY
from kvservice.search.matches import Order, first_rows, may_be_first, order_of
from kvservice.search.postings import Numbered, values_at
from kvservice.search.query_parser import Query
from kvservice.search.steps import Apply, Group, Keep, Load, LoadAll, Page, Step
from kvservice.search.work import Work

SCORE: Final = b"__score"
_PLACES_OF_BOOLEANS: Final = (float(place_of(b"0")), float(place_of(b"1")))
Computed = Mapping[bytes, Callable[[Numbered], Numbered]]
"""The distances and the score, by their names."""


class FirstPage:
    """The start of a pipeline."""

    def __init__(self, index: Index, query: Query, steps: Sequence[Step], computed: Computed, work: Work) -> None:
        self._index, self._query, self._computed, self._work = index, query, computed, work
        self.steps = [*steps]
        """What ``rows_of`` has to be passed through."""
        self._page: Page | None = None
        position = next((at for at, step in enumerate(steps) if isinstance(step, Keep | Group | Page)), 0)
        self._earlier = steps[:position]
        if steps and isinstance(page := steps[position], Page):
            self._page = page
            if not page.keys:
                del self.steps[position]

    def rows_of(self, matches: BitMap, bytes_max: int) -> Iterator[int]:
        """Return the matches that the steps need, in the order of their keys, or of their distances with KNN."""
        index, work, page = self._index, self._work, self._page
        first, end = 0, len(matches)
        if page is not None and (not page.keys or not page.size):
            first, end = page.offset, page.offset + page.size
        elif page is not None:
            matches = self._narrowed(matches, page)
        order = order_of(index, self._query, None, work)
        return islice(first_rows(index, matches, min(end, len(matches)), order, work, bytes_max), first, None)

    def _narrowed(self, matches: BitMap, page: Page) -> BitMap:
        name, is_descending = page.keys[0]
        values, are_exact = self._values_of(name)
        if values is None:
            return matches
        order = Order(lambda numbers: -values(numbers)) if is_descending else Order(values)
        has_ties_by_key = are_exact and len(page.keys) == 1 and self._query.nearest is None
        unsure = BitMap()
        if self._index.schema.definition.is_on_json and name != KEY and name not in self._computed:
            # Null comes first, and booleans come before all texts, but the index has them as missing, "0" and "1".
            is_unsure = np.isnan if are_exact else _may_be_no_text
            unsure = where(matches, lambda numbers: is_unsure(values(numbers)), self._work)
        count = page.offset + page.size
        return unsure | may_be_first(self._index, matches - unsure, count, order, has_ties_by_key, self._work)

    def _values_of(self, name: bytes) -> tuple[Callable[[Numbered], Numbered] | None, bool]:
        """Return values that never sort a property the wrong way round, and whether only equal ones have the same."""
        index, schema = self._index, self._index.schema
        sources = {step.sources[name] for step in self._earlier if isinstance(step, Load) and name in step.sources}
        # Which rows may be first differs between nodes, so an expression could fail on only some of them.
        if sources - {name} or any(isinstance(step, Apply) for step in self._earlier):
            return None, False
        column = schema.columns.get(name)
        is_on_hashes = not schema.definition.is_on_json
        has_whole_hashes = is_on_hashes and any(isinstance(step, LoadAll) for step in self._earlier)
        if has_whole_hashes and name != SCORE and (column is None or schema.fields[column].path != name):
            return None, False  # A hash may have another field of that name.
        if name in self._computed:
            return self._computed[name], True
        if name == KEY:
            return partial(values_at, index.key_places), False
        if column is not None and schema.fields[column].kind == NUMERIC:
            return partial(values_at, index.postings[column].first), True
        if column is None or column not in schema.sort_columns:
            return None, False
        if (sources or has_whole_hashes) and (schema.is_folded(column) or not is_on_hashes):
            return None, False  # LOAD has restored its case, or the array around it.
        return partial(values_at, index.text_places[schema.sort_columns[column]]), False


def _may_be_no_text(places: Numbered) -> Numbered:
    found: Numbered = np.isnan(places) | np.isin(places, _PLACES_OF_BOOLEANS)
    return found
