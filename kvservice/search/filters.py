"""The conditions of a query. Each takes a set of rows, and returns those that match as a set that nobody changes."""

from __future__ import annotations

import math
import re
from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import chain
from typing import Any, Final, NamedTuple

from pyroaring import BitMap

from kvservice.commands.geo.shapes import DEGREE, EARTH_RADIUS_M, distance_m
from kvservice.search.content import Index, unpack
from kvservice.search.postings import TERMS_PIECE, Numbered, bitmap_of, numbers_in, pieces_of, terms_in, values_at
from kvservice.search.rows import TERM
from kvservice.search.work import Work
from kvservice.structures import SortedSet

AFTER_ALL: Final = b"\xff" * 9
"""Sorts after any rest of a term, and after any member of ``Numbers.in_order``."""
ROWS_PER_RANK: Final = 20
"""Reading one member of a sorted set takes as long as comparing the numbers of so many rows."""
TERMS_PER_ROW: Final = 20
LOOKED_UP, COMPARED, TESTED = range(3)


class Word(NamedTuple):
    """A word of a query that adds to the score, with its forms in each field."""

    forms: list[tuple[Column, list[bytes]]]
    weight: float = 1.0


class Filter(NamedTuple):
    """A condition on rows."""

    select: Callable[[BitMap], BitMap]
    stage: int = LOOKED_UP
    """The higher it is, the more each row costs, and the later an "and" applies it."""
    words: tuple[Word, ...] = ()


EVERYTHING: Final = Filter(lambda rows: rows)
NOTHING: Final = Filter(lambda _rows: BitMap())


def all_of(parts: Sequence[Filter]) -> Filter:
    """Return the "and" of some filters."""

    def select(rows: BitMap) -> BitMap:
        for part in sorted(parts, key=lambda each: each.stage):
            rows = rows and part.select(rows)
        return rows

    return _joined(select, parts)


def any_of(parts: Sequence[Filter]) -> Filter:
    """Return the "or" of some filters."""

    def select(rows: BitMap) -> BitMap:
        found = BitMap()
        for part in parts:
            found |= part.select(rows)
        return found

    return _joined(select, parts)


def _joined(select: Callable[[BitMap], BitMap], parts: Sequence[Filter]) -> Filter:
    if len(parts) <= 1:
        return parts[0] if parts else NOTHING
    return Filter(select, max([part.stage for part in parts]), tuple([word for part in parts for word in part.words]))


def negated(part: Filter, work: Work) -> Filter:
    """Return the "not" of a filter."""

    def select(rows: BitMap) -> BitMap:
        work.spend(len(rows) >> 14)
        return rows - part.select(rows)

    return Filter(select, max(part.stage, COMPARED))


def where(rows: BitMap, test: Callable[[Numbered], Numbered], work: Work) -> BitMap:
    """Return the rows that pass a test of many rows at a time."""
    found = BitMap()
    for numbers in pieces_of(rows, work):
        found |= bitmap_of(numbers.compress(test(numbers)).tobytes())
    return found


def names_of(members: SortedSet, ranks: range, work: Work) -> Iterator[list[bytes]]:
    """Yield members by their ranks, with pauses. There must be none between finding the ranks and the first piece."""
    members = members.copy() if len(ranks) > TERMS_PIECE else members
    for first in ranks[::TERMS_PIECE]:
        yield (names := members.names(first, min(TERMS_PIECE, ranks.stop - first)))
        work.spend(len(names) >> 2)


class Column:
    """Makes the filters on one field. Tags and words must be given as ``term_of`` returns them."""

    def __init__(self, index: Index, position: int, work: Work) -> None:
        self.position, self._index, self._work = position, index, work
        self.field: Any = index.schema.fields.get(position)
        self._postings: Any = index.postings.get(position)

    def _tested(self, test: Callable[[Any], object]) -> Filter:
        """Match the rows whose cell passes a test."""

        def select(rows: BitMap) -> BitMap:
            found, cells, position, spend = BitMap(), self._index.cells, self.position, self._work.spend
            for number in rows:
                spend(1 + (len(packed := cells[number]) >> 11))
                if (cell := unpack(packed)[position]) is not None and test(cell):
                    found.add(number)
            return found

        return Filter(select, TESTED)

    def any_tag(self, terms: Sequence[bytes]) -> Filter:
        """Match one of some tags or words."""
        wanted = [term for term in terms if term or "INDEXEMPTY" in self.field.flags]
        return Filter(lambda rows: self._postings.rows_with(wanted, rows, self._work))

    def phrase(self, terms: Sequence[bytes]) -> Filter:
        """Match these words in this order, or a single word."""
        each, part = [self.any_tag([term]) for term in terms or [b""]], TERM.join([b"", *terms, b""])
        return all_of([*each, self._tested(lambda cell: part in cell)]) if len(terms) > 1 else each[0]

    def forms(self, word: bytes) -> list[bytes]:
        """Return the words that have the same stem as this one."""
        stem = self._index.schema.stem(word)
        return sorted({word, stem, *(self._postings.by_stem.get(stem) or b"").split(TERM)} - {b""})

    def _picked(self, pick: Callable[[list[bytes]], Iterable[bytes]], start: bytes = b"") -> Filter:
        """Match the terms that a function picks: from all that begin in some way, or from the rows if they are few."""

        def select(rows: BitMap) -> BitMap:
            terms, work = self._postings.in_order, self._work
            ranks = range(terms.below(0.0, start), terms.below(0.0, start + AFTER_ALL))
            if len(rows) * TERMS_PER_ROW < len(ranks):
                return self._tested(lambda cell: any(map(any, map(pick, terms_in(cell, work))))).select(rows)
            return self._postings.rows_with(chain.from_iterable(map(pick, names_of(terms, ranks, work))), rows, work)

        return Filter(select, TESTED)

    def affix(self, part: bytes, *, is_start: bool, is_end: bool) -> Filter:
        """Match the tags or words that begin with, end with or contain a text. As in Redis, it needs two bytes."""
        has = bytes.startswith if is_start else bytes.endswith if is_end else bytes.__contains__
        found = self._picked(lambda terms: [term for term in terms if has(term, part)], part * is_start)
        return NOTHING if len(part) < 2 else found

    def fuzzy(self, word: bytes, edits: int) -> Filter:
        """Match the words that so many insertions, deletions or replacements turn into this one."""
        wanted, count = word.decode("utf-8", "surrogatepass"), edits + 1
        # The edits leave at least one of these parts as it is.
        parts = [wanted[len(wanted) * at // count : len(wanted) * (at + 1) // count] for at in range(count)]
        has_part = re.compile("|".join(map(re.escape, parts)).encode("utf-8", "surrogatepass")).search

        def is_near(term: bytes) -> bool:
            self._work.spend(len(word) * edits)
            return term not in (b"", b" ") and _is_within(wanted, term.decode("utf-8", "surrogatepass"), edits)

        return self._picked(lambda terms: filter(is_near, filter(has_part, terms)))

    def missing(self) -> Filter:
        """Match the keys that lack the field."""
        return Filter(lambda rows: rows & self._index.missing[self.position])

    def between(self, low: float, high: float) -> Filter:
        """Match the numbers from one bound to another, both included."""
        postings, work = self._postings, self._work

        def is_within(numbers: Numbered) -> Numbered:
            values = values_at(postings.first, numbers)
            return (low <= values) & (values <= high)

        def select(rows: BitMap) -> BitMap:
            ranks = range(postings.in_order.below(low), postings.in_order.below(high, AFTER_ALL))
            if len(ranks) * ROWS_PER_RANK > len(rows):
                others = self._tested(lambda cell: any(low <= number <= high for number in numbers_in(cell)))
                return where(rows, is_within, work) | others.select(rows & postings.several)
            found = BitMap()
            for names in names_of(postings.in_order, ranks, work):
                found |= bitmap_of(memoryview(b"".join(names)).cast("I")[::2].tobytes())
            return found & rows

        return Filter(select, COMPARED)

    def around(self, longitude: float, latitude: float, radius_m: float) -> Filter:
        """Match the places within a circle."""
        functions: Any = math.sin, math.cos, math.asin

        def test(cell: bytes) -> bool:
            coordinates = iter(numbers_in(cell))
            for place in zip(coordinates, coordinates, strict=True):
                self._work.spend(1)
                if distance_m(longitude, latitude, *place, functions) <= radius_m:
                    return True
            return False

        degrees = (radius_m + 1) / EARTH_RADIUS_M / DEGREE
        return all_of([self.between(latitude - degrees, latitude + degrees), self._tested(test)])


def _is_within(one: str, other: str, edits: int) -> bool:
    if not edits or abs(len(one) - len(other)) > edits:
        return one == other
    for at, (mine, theirs) in enumerate(zip(one, other, strict=False)):
        if mine != theirs:
            return any(_is_within(one[at + a :], other[at + b :], edits - 1) for a, b in ((1, 1), (1, 0), (0, 1)))
    return True
