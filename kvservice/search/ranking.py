"""Scores rows by BM25, with the constants of Redis's BM25STD.

A row's score is the SCORE of its index times this sum over the words of the query::

    weight * rarity * (K1 + 1) * frequency / (frequency + K1 * (1 - B + B * length / average length))

    rarity = ln(1 + (rows - rows with the word + 0.5) / (rows with the word + 0.5))

All forms of a word, in all the fields in which it is looked for, count as that word. Each occurrence adds the WEIGHT of
its field to the frequency. The length is the number of words in all TEXT fields, without stop words.

Guarantees: nodes that have applied the same entries give the same scores. These depend neither on the numbers of rows,
nor on whether a node has removed the keys that have expired by the log's time.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from functools import cached_property
from math import log
from typing import Final, NamedTuple

import numpy as np
from pyroaring import BitMap

from kvservice.errors import RequestError
from kvservice.search.content import View
from kvservice.search.filters import AFTER_ALL, Word
from kvservice.search.postings import ROWS_PER_UNIT, Numbered, Terms, bitmap_of, pieces_of, values_at
from kvservice.search.rows import TERM
from kvservice.search.work import Work

K1: Final = 1.2
"""The higher it is, the more the repeats of a word add."""
B: Final = 0.75
"""From 0 to 1: how much less a word counts in a long text."""
SCORED_PIECE: Final = 8192
"""So many rows are scored together."""
UNITS_PER_PASS: Final = 5
"""What the calls of numpy for one pass over some rows cost, however few these are."""


class _Statistics(NamedTuple):
    average_length: float
    rarities: list[float]
    """One for each word of the query."""


class Scorer:
    """The scores for the words of one query."""

    def __init__(self, view: View, words: Sequence[Word], work: Work) -> None:
        self._view, self._words, self._work = view, words, work

    def scores(self, numbers: Numbered) -> Numbered:
        """Return the scores of some distinct rows of the view, which may be in any order."""
        scores = np.zeros(len(numbers))
        for first in range(0, len(numbers), SCORED_PIECE):
            positions = first + np.argsort(numbers[first : first + SCORED_PIECE], kind="stable")
            scores[positions] = self._scores_of_ascending(numbers[positions])
        return scores

    @cached_property
    def _statistics(self) -> _Statistics:
        view, work = self._view, self._work
        expired = view.expired_by(view.expired_ms, view.rows, work)
        rows = view.rows - expired
        length = view.length - sum(values_at(view.index.lengths, piece).sum() for piece in pieces_of(expired, work))
        rarities = []
        for word in self._words:
            with_word = BitMap()
            for column, forms in word.forms:
                if column.terms is None:
                    raise RequestError("this node has too little memory to rank the words of the index; add memory")
                with_word |= column.any_tag(forms).select(rows)
            rarities.append(log(1 + (len(rows) - len(with_word) + 0.5) / (len(with_word) + 0.5)))
        assert rows, "only a match is scored, and that has not expired"
        return _Statistics(max(1, length) / len(rows), rarities)

    def _scores_of_ascending(self, numbers: Numbered) -> Numbered:
        index, statistics = self._view.index, self._statistics
        self._spend_pass(len(numbers))
        rows = bitmap_of(numbers.tobytes())
        damping = K1 * (1 - B + B * values_at(index.lengths, numbers) / statistics.average_length)
        scores = np.zeros(len(numbers))
        # A client may give weights that overflow.
        with np.errstate(all="ignore"):
            for word, rarity in zip(self._words, statistics.rarities, strict=True):
                frequencies = self._frequencies(word, numbers, rows)
                self._spend_pass(len(numbers))
                scores += word.weight * rarity * (K1 + 1) * frequencies / (frequencies + damping)
            return scores * index.schema.definition.score

    def _frequencies(self, word: Word, numbers: Numbered, rows: BitMap) -> Numbered:
        """Return the frequency of a word in some rows, which are given both in ascending order and as a set."""
        frequencies = np.zeros(len(numbers))
        for column, forms in word.forms:
            terms = column.terms
            assert terms is not None
            for form in forms:
                for times, found in self._occurrences(terms, form, rows):
                    self._spend_pass(len(found))
                    positions = numbers.searchsorted(np.frombuffer(found.to_array(), "I"))
                    frequencies[positions] += times * column.field.weight
        return frequencies

    def _occurrences(self, terms: Terms, form: bytes, rows: BitMap) -> Iterator[tuple[int, BitMap]]:
        """Yield counts with sets of rows. The counts of a row add up to how often it has the form."""
        found = terms.rows_with([form], rows, self._work)
        if not found:
            return
        yield 1, found
        repeats = terms.repeats
        assert repeats is not None, "only TEXT fields have words"
        first = repeats.in_order.below(0.0, form + TERM)
        end = repeats.in_order.below(0.0, form + AFTER_ALL)
        for name in repeats.in_order.names(first, end - first):
            yield name[-1], repeats.rows_with([name], found, self._work)

    def _spend_pass(self, rows: int) -> None:
        self._work.spend(UNITS_PER_PASS + rows // ROWS_PER_UNIT)
