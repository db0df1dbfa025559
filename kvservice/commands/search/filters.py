"""The conditions of a query. Each is a test on a row (search/rows), and may name postings that cover its matches."""

from __future__ import annotations

import math
import re
from collections.abc import Callable, Sequence
from typing import Any, Final, NamedTuple

from kvservice.commands.geo.shapes import DEGREE, EARTH_RADIUS_M, distance_m
from kvservice.search.content import LONG_CELL, POSTED_TERM_BYTES, Index, numbers_in
from kvservice.search.rows import STEM, TERM, Row
from kvservice.search.work import Work
from kvservice.structures import SortedSet

SHORT_CELL_BYTES: Final = 1024
"""The test of a longer cell counts its own work."""
AFTER_ALL: Final = b"\xff" * 8
"""Sorts after any rest of a posting."""
_TERMS: Final = re.compile(rb"([^\xfe\xff]++)(\xff)?")


class Span(NamedTuple):
    """Adjacent postings, by their ranks."""

    postings: SortedSet
    ranks: range


class Filter(NamedTuple):
    """A condition on rows."""

    test: Callable[[Row], object]
    spans: list[Span] | None = None
    """None if any row may match."""
    tests: int = 1
    """How many simple tests it consists of."""


EVERYTHING: Final = Filter(lambda _row: True)
NOTHING: Final = Filter(lambda _row: False, [])


def postings_in(spans: list[Span]) -> int:
    """Return how many postings some spans have."""
    return sum([len(span.ranks) for span in spans])


def all_of(parts: Sequence[Filter]) -> Filter:
    """Return the "and" of some filters."""
    tests = [part.test for part in parts]

    def test(row: Row) -> bool:
        for each in tests:  # noqa: SIM110 - a generator would double the time
            if not each(row):
                return False
        return True

    spans = min([part.spans for part in parts if part.spans is not None], key=postings_in, default=None)
    return parts[0] if len(parts) == 1 else Filter(test, spans, sum(part.tests for part in parts))


def any_of(parts: Sequence[Filter]) -> Filter:
    """Return the "or" of some filters."""
    tests = [part.test for part in parts]

    def test(row: Row) -> bool:
        for each in tests:  # noqa: SIM110 - as above
            if each(row):
                return True
        return False

    spans = None if any(part.spans is None for part in parts) else [span for part in parts for span in part.spans or ()]
    return parts[0] if len(parts) == 1 else Filter(test, spans, sum(part.tests for part in parts))


def negated(part: Filter) -> Filter:
    """Return the "not" of a filter."""
    test = part.test
    return Filter(lambda row: not test(row), None, part.tests + 1)


class Column:
    """Makes the filters on one field. Tags and words must be given as ``term_of`` returns them."""

    def __init__(self, index: Index, position: int, work: Work) -> None:
        self.position = position
        self.field = index.schema.fields[position]
        self._index = index
        self._work = work

    def _between(self, low: tuple[float, bytes], high: tuple[float, bytes]) -> list[Span] | None:
        self._work.spend(10)
        if (postings := self._index.complete_postings(self.position)) is None:
            return None
        bounds = (low, high), ((0.0, LONG_CELL), (0.0, LONG_CELL + AFTER_ALL))
        return [Span(postings, range(postings.below(*first), postings.below(*end))) for first, end in bounds]

    def _containing(self, part: bytes, posted: bytes = b"") -> Filter:
        """Match the cells with a substring. ``posted`` is how one of their postings begins, if that is known."""
        position, spend, start = self.position, self._work.spend, posted[:POSTED_TERM_BYTES]
        is_within_word = TERM not in part and STEM not in part

        def test(row: Row) -> bool:
            if not (cell := row[position]):
                return False
            if len(cell) > SHORT_CELL_BYTES:
                spend(len(cell) // SHORT_CELL_BYTES)
            at: int = cell.find(part)
            return at >= 0 and not (is_within_word and at > cell.rfind(TERM))

        return Filter(test, self._between((0.0, start), (0.0, start + AFTER_ALL)) if start else None)

    def phrase(self, terms: Sequence[bytes]) -> Filter:
        """Match these words in this order, or a single tag or word."""
        if longest := max(terms, key=len, default=b""):
            return self._containing(TERM.join([b"", *terms, b""]), longest + TERM)
        return self._containing(TERM + TERM) if "INDEXEMPTY" in self.field.flags else NOTHING

    def any_tag(self, tags: Sequence[bytes]) -> Filter:
        """Match one of some tags, in a time that does not depend on their number."""
        singly, wanted, position, spend = (
            any_of([self.phrase([tag]) for tag in tags]),
            set(tags),
            self.position,
            self._work.spend,
        )

        def test(row: Row) -> object:
            cell = row[position] or b""
            if len(cell) > SHORT_CELL_BYTES:
                return singly.test(row)
            spend(len(cell) >> 7)
            return not wanted.isdisjoint(cell.split(TERM))

        return singly if len(tags) < 4 or b"" in wanted else Filter(test, singly.spans)

    def stemmed(self, word: bytes) -> Filter:
        """Match the words that have the same stem as this one."""
        stem = self._index.schema.stem(word)
        as_words = [self.phrase([each]) for each in sorted({word, stem}) if each]
        return any_of([*as_words, self._containing(STEM + stem + STEM, stem and stem + TERM)])

    def affix(self, part: bytes, *, is_start: bool, is_end: bool) -> Filter:
        """Match the tags or words that begin with, end with or contain a text. As in Redis, it needs two bytes."""
        if len(part) < 2:
            return NOTHING
        return self._containing(TERM * is_start + part + TERM * is_end, part * is_start)

    def fuzzy(self, word: bytes, edits: int) -> Filter:
        """Match the words that so many insertions, deletions or replacements turn into this one."""
        wanted = word.decode("utf-8", "surrogatepass")

        def test(row: Row) -> bool:
            for found in _TERMS.finditer(row[self.position] or b""):
                self._work.spend(1)
                if found[2] and found[1] != b" " and abs(len(found[1]) - len(word)) <= 4 * edits:
                    self._work.spend(len(word) * edits)
                    if _is_within(wanted, found[1].decode("utf-8", "surrogatepass"), edits):
                        return True
            return False

        return Filter(test)

    def missing(self) -> Filter:
        """Match the keys that lack the field."""
        position = self.position
        return Filter(lambda row: row[position] is None)

    def between(self, low: float, high: float) -> Filter:
        """Match the numbers from one bound to another, both included."""
        position = self.position

        def test(row: Row) -> bool:
            if type(cell := row[position]) is float:
                return low <= cell <= high
            self._work.spend(len(numbers := numbers_in(cell)) >> 5)
            return any(low <= number <= high for number in numbers)

        return Filter(test, self._between((low, b""), (high, AFTER_ALL)))

    def around(self, longitude: float, latitude: float, radius_m: float) -> Filter:
        """Match the places within a circle."""
        functions: Any = math.sin, math.cos, math.asin

        def test(row: Row) -> bool:
            coordinates = iter(numbers_in(row[self.position]))
            for place in zip(coordinates, coordinates, strict=True):
                self._work.spend(1)
                if distance_m(longitude, latitude, *place, functions) <= radius_m:
                    return True
            return False

        degrees = (radius_m + 1) / EARTH_RADIUS_M / DEGREE
        return Filter(test, self._between((latitude - degrees, b""), (latitude + degrees, AFTER_ALL)))


def _is_within(one: str, other: str, edits: int) -> bool:
    if not edits or abs(len(one) - len(other)) > edits:
        return one == other
    for at, (mine, theirs) in enumerate(zip(one, other, strict=False)):
        if mine != theirs:
            return any(_is_within(one[at + a :], other[at + b :], edits - 1) for a, b in ((1, 1), (1, 0), (0, 1)))
    return True
