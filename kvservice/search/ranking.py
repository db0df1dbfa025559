"""Scores rows by BM25, with the constants of Redis's BM25STD.

A row's score is the SCORE of its index times this sum over the words of the query::

    weight * rarity * (K1 + 1) * frequency / (frequency + K1 * (1 - B + B * length / average length))

    rarity = ln(1 + (rows - rows with the word + 0.5) / (rows with the word + 0.5))

All forms of a word, in all the fields in which it is looked for, count as that word. Each occurrence adds the WEIGHT of
its field to the frequency. The length is the number of words in all TEXT fields, without stop words.
A word counts only for the rows that match every part of the query that it is in.

Guarantees: nodes that have applied the same entries give the same scores. These depend neither on the numbers of rows,
nor on whether a node has removed the keys that have expired by the log's time. An index without the postings of
words is scored from its cells. Only there, and only with ``may_estimate``, a rarity comes from a sample of the rows.
"""

from __future__ import annotations

from collections.abc import Iterator
from functools import cached_property
from math import log
from typing import Final, NamedTuple

import numpy as np
from pyroaring import BitMap

from kvservice.search.content import View
from kvservice.search.filters import AFTER_ALL, Column, Word, Words
from kvservice.search.postings import REPEATS_MAX, ROWS_PER_UNIT, Numbered, bitmap_of, pieces_of, values_at
from kvservice.search.rows import TERM
from kvservice.search.work import Work

K1: Final = 1.2
"""The higher it is, the more the repeats of a word add."""
B: Final = 0.75
"""From 0 to 1: how much less a word counts in a long text."""
SCORED_PIECE: Final = 8192
"""So many rows are scored together."""
SAMPLED_ROWS: Final = 1000
"""Reading all cells for a rarity would let a narrow query time out on a large index."""
UNITS_PER_PASS: Final = 5
"""What the calls of numpy for one pass over some rows cost, however few these are."""


class _Statistics(NamedTuple):
    rows: BitMap
    """Those that have not expired."""
    average_length: float


class Scorer:
    """The scores for the words of one query."""

    def __init__(self, view: View, words: Words, work: Work, *, may_estimate: bool = False) -> None:
        self._view, self._words, self._work = view, words, work
        self._may_estimate = may_estimate
        self._rarities: dict[Word, float] = {}

    def scores(self, numbers: Numbered) -> Numbered:
        """Return the scores of some distinct matches of the query, which may be in any order."""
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
        assert rows, "only a match is scored, and that has not expired"
        return _Statistics(rows, max(1, length) / len(rows))

    def _rarity(self, word: Word) -> float:
        if word not in self._rarities:
            rows = tested = self._statistics.rows
            lacks_postings = any(column.terms is None for column, _forms in word.forms)
            if lacks_postings and self._may_estimate and len(rows) > SAMPLED_ROWS:
                self._work.spend(SAMPLED_ROWS)
                tested = BitMap(rows[at * len(rows) // SAMPLED_ROWS] for at in range(SAMPLED_ROWS))
            with_word = BitMap()
            for column, forms in word.forms:
                if column.terms is None:
                    with_word.update(number for number, _counts in column.forms_in_cells(word, tested))
                else:
                    with_word |= column.any_tag(forms).select(tested)
            count = len(with_word) * len(rows) / len(tested)
            self._rarities[word] = log(1 + (len(rows) - count + 0.5) / (count + 0.5))
        return self._rarities[word]

    def _scores_of_ascending(self, numbers: Numbered) -> Numbered:
        index = self._view.index
        self._spend_pass(len(numbers))
        damping = K1 * (1 - B + B * values_at(index.lengths, numbers) / self._statistics.average_length)
        scores = np.zeros(len(numbers))
        # A client may give weights that overflow, which must not affect the rows without the word.
        with np.errstate(all="ignore"):
            for word, weight, rows in self._counting_words(bitmap_of(numbers.tobytes())):
                factor = weight * self._rarity(word) * (K1 + 1)
                frequencies = self._frequencies(word, numbers, rows)
                self._spend_pass(len(numbers))
                scores += np.where(frequencies, factor * frequencies / (frequencies + damping), 0)
            return scores * index.schema.definition.score

    def _counting_words(self, matches: BitMap) -> Iterator[tuple[Word, float, BitMap]]:
        """Yield each word with its weight, and with those of some matches for which it counts."""
        # No recursion, because any number of weights can follow one another.
        groups = [(iter(self._words), 1.0, matches)]
        while groups:
            words, weight, rows = groups[-1]
            word = next(words, None)
            if word is None:
                groups.pop()
            elif isinstance(word, Word):
                yield word, weight, rows
            else:
                self._work.spend(1)
                if matching := rows if word.select is None else word.select(rows):
                    groups.append((iter(word.words), weight * word.weight, matching))

    def _frequencies(self, word: Word, numbers: Numbered, rows: BitMap) -> Numbered:
        """Return the frequency of a word for some ascending row numbers. It is 0 for those that are not in ``rows``."""
        frequencies = np.zeros(len(numbers))
        for column, forms in word.forms:
            if column.terms is None:
                for number, counts in column.forms_in_cells(word, rows):
                    times = sum(min(count, 1 + REPEATS_MAX) for count in counts.values())
                    frequencies[numbers.searchsorted(np.uint32(number))] += times * column.field.weight
                continue
            for form in forms:
                for times, found in self._occurrences(column, form, rows):
                    self._spend_pass(len(found))
                    positions = numbers.searchsorted(np.frombuffer(found.to_array(), "I"))
                    frequencies[positions] += times * column.field.weight
        return frequencies

    def _occurrences(self, column: Column, form: bytes, rows: BitMap) -> Iterator[tuple[int, BitMap]]:
        """Yield counts with sets of rows. The counts of a row add up to how often it has the form."""
        found = column.any_tag([form]).select(rows)
        if not found:
            return
        yield 1, found
        repeats = column.terms and column.terms.repeats
        assert repeats is not None, "only TEXT fields have words"
        first = repeats.in_order.below(0.0, form + TERM)
        end = repeats.in_order.below(0.0, form + AFTER_ALL)
        for name in repeats.in_order.names(first, end - first):
            yield name[-1], repeats.rows_with([name], found, self._work)

    def _spend_pass(self, rows: int) -> None:
        self._work.spend(UNITS_PER_PASS + rows // ROWS_PER_UNIT)
