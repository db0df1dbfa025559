"""Scores rows by BM25. All forms of a word, in all the fields in which it is looked for, count as one term.

Guarantees: a score depends only on the rows of the view, and not on their numbers or on the history of the index.
"""

from __future__ import annotations

from functools import cached_property
from math import log
from typing import Final

import numpy as np

from kvservice.search.content import View
from kvservice.search.filters import AFTER_ALL, Word, any_of
from kvservice.search.postings import ROWS_PER_UNIT, Numbered, bitmap_of, values_at
from kvservice.search.rows import TERM
from kvservice.search.work import Work

K1: Final = 1.2
B: Final = 0.75


class Scorer:
    """The scores for the words of one query."""

    def __init__(self, view: View, words: tuple[Word, ...], work: Work) -> None:
        self._view, self._words, self._work = view, words, work

    @cached_property
    def _rarities(self) -> list[float]:
        rows = self._view.rows
        counts = [len(any_of([it.any_tag(forms) for it, forms in word.forms]).select(rows)) for word in self._words]
        return [log(1 + (len(rows) - count + 0.5) / (count + 0.5)) for count in counts]

    @np.errstate(all="ignore")
    def scores(self, wanted: Numbered) -> Numbered:
        """Return the scores of some rows."""
        view, work, numbers = self._view, self._work, np.sort(wanted, kind="stable")
        index, within, scores = view.index, bitmap_of(numbers.tobytes()), np.zeros(len(numbers))
        damping = K1 * (1 - B + B * values_at(index.lengths, numbers) * len(view.rows) / max(1, view.length))
        for word, rarity in zip(self._words, self._rarities, strict=True):
            frequency = np.zeros(len(numbers))
            for column, form in [(column, form) for column, forms in word.forms for form in forms]:
                terms = index.postings[column.position]
                if not (rows := terms.rows_with([form], within, work)):
                    continue
                first, end = (terms.repeats.in_order.below(0.0, form + rest) for rest in (TERM, AFTER_ALL))
                names = terms.repeats.in_order.names(first, end - first)
                for times, found in [(1, rows), *[(it[-1], terms.repeats.rows_with([it], rows, work)) for it in names]]:
                    frequency[numbers.searchsorted(np.frombuffer(found.to_array(), "I"))] += times * column.field.weight
            work.spend(10 + len(numbers) // ROWS_PER_UNIT)
            scores += word.weight * rarity * (K1 + 1) * frequency / (frequency + damping)
        scores *= index.schema.definition.score
        return scores if np.array_equal(numbers, wanted) else scores[numbers.searchsorted(wanted)]
