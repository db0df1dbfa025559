"""The conditions of a query. Each takes a set of rows, and returns those that match as a set that nobody changes.

Guarantees: each condition also pays for the operation that joins its result to others, so any number of them pause.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass
from functools import partial
from itertools import chain, pairwise
from operator import attrgetter
from typing import Final, NamedTuple

import numpy as np
from pyroaring import BitMap

from kvservice.errors import SearchError
from kvservice.keyspace.globe import DEGREE, EARTH_RADIUS_M, distance_m
from kvservice.keyspace.pausing import each
from kvservice.search import vectors
from kvservice.search.content import Index, unpack
from kvservice.search.definitions import Field, VectorFormat
from kvservice.search.postings import (
    TERMS_PIECE,
    Numbered,
    Numbers,
    Terms,
    Vectors,
    bitmap_of,
    numbers_in,
    pieces_of,
    terms_in,
    values_at,
)
from kvservice.search.rows import GAP, TERM
from kvservice.search.vectors_compiled import measure
from kvservice.search.words import stem_of
from kvservice.search.work import Work
from kvservice.structures import SortedSet

AFTER_ALL: Final = b"\xff" * 9
"""Sorts after any rest of a term, and after any member of ``Numbers.in_order``."""
AFFIX_BYTES_MIN: Final = 2
"""As in Redis, a shorter affix matches nothing."""
ROWS_PER_RANK: Final = 20
"""Reading one member of a sorted set takes as long as comparing the numbers of so many rows."""
TERMS_PER_ROW: Final = 20
"""Testing the cell of one row takes as long as testing so many of the sorted terms."""

UNITS_PER_CONDITION: Final = 5
UNITS_PER_PLACE: Final = 2
UNITS_PER_PATTERN: Final = 50
UNITS_PER_VECTORS_PIECE: Final = 250
UNITS_BY_EDITS: Final = {1: 3, 2: 8, 3: 25}
"""For comparing a fuzzy word with one term."""
JOINED_ROWS_PER_UNIT: Final = 8192
MEMBERS_PER_UNIT: Final = 2
NUMBERS_PER_UNIT: Final = 16
VECTORS_PER_UNIT: Final = 16
SEARCHED_BYTES_PER_UNIT: Final = 512

# The stages of filters: rows are looked up in postings, compared in columns, tested one by one, or measured as vectors.
LOOKED_UP, COMPARED, TESTED, MEASURED = range(4)
_STAGE: Final = attrgetter("stage")
_DEPTH: Final = attrgetter("depth")


@dataclass(frozen=True, eq=False, slots=True)
class Word:
    """A word of a query that adds to the score, with its forms in each field."""

    text: bytes
    is_verbatim: bool
    forms: list[tuple[Column, list[bytes]]]
    """Only a field with postings knows them in advance."""


class WordGroup(NamedTuple):
    """The words of a part of a query that has a weight, or that a row can fail to match although it has some."""

    words: Words
    weight: float = 1.0
    select: Callable[[BitMap], BitMap] | None = None
    """If given, the words add only to the scores of the rows that it returns."""


type Words = tuple[Word | WordGroup, ...]


class Filter(NamedTuple):
    """A condition on rows."""

    select: Callable[[BitMap], BitMap]
    stage: int = LOOKED_UP
    """The higher it is, the more each row costs, and the later an "and" applies it."""
    words: Words = ()
    """What adds to the score of a row that matches."""
    needs_more_than_a_word: bool = False
    """Whether ``words`` could also add to the score of a row that does not match, as in an "and" or a phrase."""
    depth: int = 0
    """How many filters are nested below this one. Each takes a frame of Python's stack, and may hold a set of rows."""


EVERYTHING: Final = Filter(lambda rows: rows)
NOTHING: Final = Filter(lambda _rows: BitMap())


def all_of(parts: Sequence[Filter]) -> Filter:
    """Return the "and" of some filters."""

    def select(rows: BitMap) -> BitMap:
        for part in sorted(parts, key=_STAGE):
            if not rows:
                break
            rows = part.select(rows)
        return rows

    return _joined(select, parts, attrgetter("words"), needs_more_than_a_word=True)


def any_of(parts: Sequence[Filter]) -> Filter:
    """Return the "or" of some filters."""

    def select(rows: BitMap) -> BitMap:
        found = BitMap()
        for part in each(parts):
            found |= part.select(rows)
        return found

    return _joined(select, parts, _words_if_matched, needs_more_than_a_word=False)


def _joined(
    select: Callable[[BitMap], BitMap],
    parts: Sequence[Filter],
    words_of: Callable[[Filter], Words],
    *,
    needs_more_than_a_word: bool,
) -> Filter:
    if len(parts) <= 1:
        return parts[0] if parts else NOTHING
    words = [word for part in each(parts) for word in words_of(part)]
    return Filter(select, max(map(_STAGE, parts)), tuple(words), needs_more_than_a_word, 1 + max(map(_DEPTH, parts)))


def _words_if_matched(part: Filter) -> Words:
    """Return the words of a part that a result need not match, so that they score only if it does."""
    return (WordGroup(part.words, select=part.select),) if part.words and part.needs_more_than_a_word else part.words


def _pay_for_condition(rows: BitMap, work: Work) -> None:
    work.spend(UNITS_PER_CONDITION + len(rows) // JOINED_ROWS_PER_UNIT)


def negated(part: Filter, work: Work) -> Filter:
    """Return the "not" of a filter."""

    def select(rows: BitMap) -> BitMap:
        found = part.select(rows)
        _pay_for_condition(rows, work)
        return rows - found

    return Filter(select, max(part.stage, COMPARED), depth=1 + part.depth)


def optional(part: Filter, work: Work) -> Filter:
    """Return a filter that matches everything, and scores the rows that match another."""

    def select(rows: BitMap) -> BitMap:
        _pay_for_condition(rows, work)
        return rows

    return Filter(select, words=_words_if_matched(part), depth=part.depth)


def weighted(part: Filter, factor: float) -> Filter:
    """Return a filter whose words score so many times as much."""
    return part._replace(words=(WordGroup(part.words, factor),)) if part.words else part


def where(rows: BitMap, test: Callable[[Numbered], Numbered], work: Work) -> BitMap:
    """Return the rows that pass a test of many rows at a time."""
    found = BitMap()
    for numbers in pieces_of(rows, work):
        work.spend(UNITS_PER_CONDITION)
        found |= bitmap_of(numbers.compress(test(numbers)).tobytes())
    return found


def names_of(members: SortedSet, ranks: range, work: Work) -> Iterator[list[bytes]]:
    """Yield members by their ranks, with pauses. There must be none between finding the ranks and the first piece."""
    if len(ranks) > TERMS_PIECE:
        # Ranks change during a pause. The copy shares its blocks with the original.
        members = members.copy()
    for first in ranks[::TERMS_PIECE]:
        names = members.names(first, min(TERMS_PIECE, ranks.stop - first))
        yield names
        work.spend(len(names) // MEMBERS_PER_UNIT)


class Target(NamedTuple):
    """A vector of the query, and the vectors of the index that it is compared with."""

    form: VectorFormat
    packed: bytes
    stored: Vectors
    work: Work

    def distances(self, numbers: Numbered) -> Numbered:
        """Return how far away some rows are; NaN for one without a vector."""
        row_bytes = self.stored.size_bytes / max(1, len(self.stored.present))
        units_per_row = 1 / VECTORS_PER_UNIT + row_bytes / vectors.BYTES_PER_UNIT
        size = 1 + int(UNITS_PER_VECTORS_PIECE / units_per_row)
        found = np.empty(len(numbers))
        for first in range(0, len(numbers), size):
            piece = numbers[first : first + size]
            self.work.spend(UNITS_PER_CONDITION + int(units_per_row * len(piece)))
            measure(self.form, self.packed, self.stored.packed, piece, found[first : first + size])
        return found

    def within(self, radius: float) -> Filter:
        """Match the rows that are at most so far away."""

        def select(rows: BitMap) -> BitMap:
            return where(rows, lambda numbers: self.distances(numbers) <= radius, self.work)

        return Filter(select, MEASURED)


class Column:
    """Makes the filters on one field. Tags and words must be given as ``term_of`` returns them."""

    __slots__ = ("_index", "_work", "position", "terms")

    def __init__(self, index: Index, position: int, work: Work) -> None:
        self.position = position
        self._index = index
        self._work = work
        postings = index.postings.get(position)
        self.terms = postings if isinstance(postings, Terms) else None
        """The postings of a TAG or TEXT field; None while the index does without those of words."""

    @property
    def field(self) -> Field:
        """The definition of the field."""
        return self._index.schema.fields[self.position]

    def missing(self) -> Filter:
        """Match the keys that lack the field."""

        def select(rows: BitMap) -> BitMap:
            _pay_for_condition(rows, self._work)
            return rows & self._index.missing[self.position]

        return Filter(select)

    def _tested(self, test: Callable[[bytes], bool]) -> Filter:
        """Match the rows whose cell passes a test."""

        def select(rows: BitMap) -> BitMap:
            found = BitMap()
            cells, position, spend = self._index.cells, self.position, self._work.spend
            for number in rows:
                packed = cells[number]
                spend(1 + len(packed) // SEARCHED_BYTES_PER_UNIT)
                cell = unpack(packed)[position]
                if cell is not None and test(cell):
                    found.add(number)
            return found

        return Filter(select, TESTED)

    # -- TAG and TEXT -------------------------------------------------------------------------------------------------

    def any_tag(self, terms: Sequence[bytes]) -> Filter:
        """Match one of some tags or words."""
        if b"" in terms and "INDEXEMPTY" not in self.field.flags:
            terms = [term for term in terms if term]
        postings = self.terms
        if postings is None:
            marked = [TERM + term + TERM for term in terms]
            return self._tested(lambda cell: any(term in cell for term in marked))

        def select(rows: BitMap) -> BitMap:
            _pay_for_condition(rows, self._work)
            return postings.rows_with(terms, rows, self._work)

        return Filter(select)

    def phrase(self, words: Sequence[bytes]) -> Filter:
        """Match these words in this order. Without any, match an empty text."""
        self._work.spend(1 + len(words))
        if len(words) <= 1:
            return self.any_tag(words or [b""])
        joined = TERM.join([b"", *words, b""])
        has_words = [self.any_tag([word]) for word in each(words)]
        return all_of([*has_words, self._tested(lambda cell: joined in cell)])

    def any_form(self, word: bytes, is_verbatim: bool) -> tuple[Filter, list[bytes]]:
        """Match the words with the same stem as one of a query, however short that is. Also return those words."""
        if not self._is_stemmed(word, is_verbatim):
            return self.any_tag([word]), [word]
        stem = stem_of(word, self._index.schema.definition.language)
        if self.terms is None:
            return self._picked(partial(self._forms_among, word, stem)), []
        others = (self.terms.by_stem.get(stem) or b"").split(TERM)
        self._work.spend(len(others))
        forms = sorted({word, stem, *others} - {b""})
        return self.any_tag(forms), forms

    def forms_in_cells(self, word: Word, rows: BitMap) -> Iterator[tuple[int, Counter[bytes]]]:
        """Yield each of some rows that has a word, with how often it has each form. This needs no postings."""
        text, work = word.text, self._work
        if not text and "INDEXEMPTY" not in self.field.flags:
            return
        is_stemmed = self._is_stemmed(text, word.is_verbatim)
        stem = stem_of(text, self._index.schema.definition.language)
        for number in rows:
            packed = self._index.cells[number]
            work.spend(1 + len(packed) // SEARCHED_BYTES_PER_UNIT)
            forms: Counter[bytes] = Counter()
            for terms in terms_in(unpack(packed)[self.position] or b"", work):
                forms.update(self._forms_among(text, stem, terms) if is_stemmed else [text] * terms.count(text))
            if forms:
                yield number, forms

    def _is_stemmed(self, word: bytes, is_verbatim: bool) -> bool:
        return bool(word) and not is_verbatim and "NOSTEM" not in self.field.flags

    def _forms_among(self, word: bytes, stem: bytes, terms: list[bytes]) -> list[bytes]:
        schema = self._index.schema
        if schema.definition.language == "english":
            # Its stemmer keeps the first letter, and stemming takes far longer than this test.
            first = word[0]
            terms = [term for term in terms if term and term[0] == first]
        self._work.spend(len(terms))
        return [term for term in terms if term in (word, stem) or schema.stem(term) == stem]

    def _picked(self, pick: Callable[[list[bytes]], Iterable[bytes]], start: bytes = b"") -> Filter:
        """Match the terms that a function picks: from all that begin in some way, or from the rows if they are few."""
        work = self._work

        def paid_pick(terms: list[bytes]) -> Iterable[bytes]:
            work.spend(1 + sum(map(len, terms)) // SEARCHED_BYTES_PER_UNIT)
            return pick(terms)

        def has_term(cell: bytes) -> bool:
            return any(any(paid_pick(terms)) for terms in terms_in(cell, work))

        def select(rows: BitMap) -> BitMap:
            _pay_for_condition(rows, work)
            postings = self.terms
            if postings is None:
                return self._tested(has_term).select(rows)
            ranks = range(postings.in_order.below(0.0, start), postings.in_order.below(0.0, start + AFTER_ALL))
            if len(rows) * TERMS_PER_ROW < len(ranks):
                return self._tested(has_term).select(rows)
            picked = chain.from_iterable(map(paid_pick, names_of(postings.in_order, ranks, work)))
            return postings.rows_with(picked, rows, work)

        return Filter(select, TESTED)

    def affix(self, part: bytes, *, is_start: bool, is_end: bool) -> Filter:
        """Match the tags or words that begin with, end with or else contain a text."""
        if len(part) < AFFIX_BYTES_MIN:
            return NOTHING
        if is_start:
            return self._picked(lambda terms: [term for term in terms if term.startswith(part)], start=part)
        if is_end:
            return self._picked(lambda terms: [term for term in terms if term.endswith(part)])
        return self._picked(lambda terms: [term for term in terms if term.find(part) >= 0])

    def fuzzy(self, word: bytes, edits: int) -> Filter:
        """Match the words that so many insertions, deletions or replacements turn into this one."""
        wanted = word.decode("utf-8", "surrogatepass")
        # With one part more than there are edits, at least one part stays as it is.
        bounds = [len(wanted) * number // (edits + 1) for number in range(edits + 2)]
        parts = [re.escape(wanted[start:end]) for start, end in pairwise(bounds)]
        self._work.spend(UNITS_PER_PATTERN + len(word))
        has_part = re.compile("|".join(parts).encode("utf-8", "surrogatepass")).search

        def is_near(term: bytes) -> bool:
            self._work.spend(UNITS_BY_EDITS[edits])
            return term not in (b"", GAP) and _is_within(wanted, term.decode("utf-8", "surrogatepass"), edits)

        return self._picked(lambda terms: filter(is_near, filter(has_part, terms)))

    # -- NUMERIC, GEO and VECTOR --------------------------------------------------------------------------------------

    def between(self, low: float, high: float) -> Filter:
        """Match the numbers from one bound to another, both included."""
        postings, work = self._index.postings[self.position], self._work
        assert isinstance(postings, Numbers)

        def is_first_within(numbers: Numbered) -> Numbered:
            values = values_at(postings.first, numbers)
            return (low <= values) & (values <= high)

        def is_any_within(cell: bytes) -> bool:
            values = numbers_in(cell)
            work.spend(1 + len(values) // NUMBERS_PER_UNIT)
            return any(low <= value <= high for value in each(values))

        def select(rows: BitMap) -> BitMap:
            _pay_for_condition(rows, work)
            ranks = range(postings.in_order.below(low), postings.in_order.below(high, AFTER_ALL))
            if len(ranks) * ROWS_PER_RANK > len(rows):
                return where(rows, is_first_within, work) | self._tested(is_any_within).select(rows & postings.several)
            found = BitMap()
            for members in names_of(postings.in_order, ranks, work):
                # Each member is the number of a row, and a position in its cell.
                found |= bitmap_of(memoryview(b"".join(members)).cast("I")[::2].tobytes())
            return found & rows

        return Filter(select, COMPARED)

    def around(self, longitude: float, latitude: float, radius_m: float) -> Filter:
        """Match the places within a circle."""

        def has_place(cell: bytes) -> bool:
            coordinates = numbers_in(cell)
            for at in range(0, len(coordinates), 2):
                self._work.spend(UNITS_PER_PLACE)
                if distance_m(longitude, latitude, coordinates[at], coordinates[at + 1]) <= radius_m:
                    return True
            return False

        # Only rows in this band of latitudes need the test. One more metre allows for rounding.
        degrees = (radius_m + 1) / EARTH_RADIUS_M / DEGREE
        return all_of([self.between(latitude - degrees, latitude + degrees), self._tested(has_place)])

    def target(self, blob: bytes) -> Target:
        """Return what measures the distances from a client's vector."""
        form = self.field.vector
        assert form is not None
        expected_bytes = vectors.blob_bytes(form)
        if len(blob) != expected_bytes:
            text = f"query vector blob size ({len(blob)}) does not match index's expected size ({expected_bytes})."
            raise SearchError(f"Error parsing vector similarity query: {text}")
        return Target(form, vectors.from_blob(form, blob), self._index.vectors[self.position], self._work)


def _is_within(one: str, other: str, edits: int) -> bool:
    """Return whether the Levenshtein distance of two words is at most ``edits``."""
    if not edits or abs(len(one) - len(other)) > edits:
        return one == other
    for at in range(min(len(one), len(other))):
        if one[at] != other[at]:
            return (
                _is_within(one[at + 1 :], other[at + 1 :], edits - 1)
                or _is_within(one[at + 1 :], other[at:], edits - 1)
                or _is_within(one[at:], other[at + 1 :], edits - 1)
            )
    return True
