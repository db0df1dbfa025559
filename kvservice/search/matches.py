"""Finds the rows of a view that match a query, and puts only the first of them in order.

numpy discards the rows that cannot be among the first. Python sorts the others in short *runs*, and merges those.

Guarantees: the memory for sorting depends on how many rows are asked for, and not on how many match.
"""

from __future__ import annotations

from array import array
from collections.abc import Callable, Iterator
from functools import partial
from heapq import merge
from itertools import islice
from math import inf, isnan
from sys import float_info
from typing import Final, NamedTuple

import numpy as np
from pyroaring import BitMap

from kvservice.errors import RequestError, SearchError
from kvservice.keyspace.pausing import each, pause
from kvservice.search.arguments import shown
from kvservice.search.content import Index, View, unpack
from kvservice.search.definitions import NUMERIC
from kvservice.search.filters import SEARCHED_BYTES_PER_UNIT
from kvservice.search.postings import Numbered, bitmap_of, pieces_of, values_at
from kvservice.search.query_parser import Query
from kvservice.search.work import Work

PIECE: Final = 250
"""So many rows are sorted, merged or freed between two pauses."""
FEW_ROWS: Final = 50
"""Sorting so many rows is faster than discarding some with numpy."""
SELECTED_MAX: Final = 16_384
"""numpy cannot pause, so it is not asked for more first rows than this."""
PLACE_BYTES: Final = 150
UNITS_PER_PLACE: Final = 2

type Place = tuple[int, float | bytes, bytes, int]
"""What is compared of a row: 0 unless it lacks a value, its value or text, its key, and its number."""


def _all_equal(numbers: Numbered) -> Numbered:
    return np.zeros(len(numbers))


class Order(NamedTuple):
    """What rows are sorted by, before their keys. Rows without a value come last in both directions."""

    values: Callable[[Numbered], Numbered] = _all_equal
    """NaN stands for none."""
    text: Callable[[int], bytes | None] | None = None
    """If given, this decides. The values may then be equal for different texts, but never in the opposite order."""
    is_descending: bool = False


class TooManyResultsError(RequestError):
    """The results of a query do not fit into the memory for one reply."""

    default_text = "the results of this query are too large"


def matches(view: View, query: Query, work: Work, bytes_max: int) -> BitMap:
    """Return the rows that a query finds. Raise TimestampNeeded if one has expired by the wall clock only."""
    if view.unreadable:
        key, reason = view.unreadable[0]
        raise RequestError(f"the key '{shown(key)}' cannot be indexed: {reason.decode()}; shorten or delete it")
    rows = view.without_expired(query.filter.select(view.rows), work)
    if query.nearest is None:
        return rows
    count, name = query.nearest
    target = query.distances[name]
    nearest = BitMap()
    for number in first_rows(view.index, rows & target.stored.present, count, Order(target.distances), work, bytes_max):
        nearest.add(number)
    return nearest


def order_of(index: Index, query: Query, name: bytes | None, work: Work) -> Order:
    """Return the ascending order of a field or a distance. Without a name, it is that of KNN or of the keys."""
    if name is None:
        if query.nearest is None:
            return Order()
        _count, name = query.nearest
    if name in query.distances:
        return Order(query.distances[name].distances)
    schema = index.schema
    if name not in schema.columns:
        raise SearchError(f"Property `{shown(name)}` not loaded nor in schema")
    column = schema.columns[name]
    if schema.fields[column].kind == NUMERIC:
        return Order(partial(values_at, index.postings[column].first))
    if column not in schema.sort_columns:
        text_of = partial(schema.sort_text, column, work=work, opens_array=query.has_arrays)
        return Order(text=lambda number: text_of(index.value_of(number)))
    sort_column = schema.sort_columns[column]

    def stored_text(number: int) -> bytes | None:
        work.spend(1 + len(index.cells[number]) // SEARCHED_BYTES_PER_UNIT)
        text: bytes | None = unpack(index.cells[number])[sort_column]
        return text

    return Order(partial(values_at, index.text_places[sort_column]), stored_text)


def first_rows(index: Index, rows: BitMap, count: int, order: Order, work: Work, bytes_max: int) -> Iterator[int]:
    """Return the first rows in an order. The iterator pauses. Raise RequestError if sorting needs too much memory."""
    if not count or not rows:
        return iter(())
    if len(rows) <= FEW_ROWS:
        numbers = np.frombuffer(rows.to_array(), "I")
        places = _sorted_places(index, numbers, order.values(numbers), order, work)
        return iter([place[-1] for place in places[:count]])
    runs = _Runs(count, order, work, bytes_max)
    try:
        for numbers, values in _contenders(index, rows, count, order, order.text is None, work):
            for first in range(0, len(numbers), PIECE):
                piece = slice(first, first + PIECE)
                runs.add(_sorted_places(index, numbers[piece], values[piece], order, work))
        in_order = array("I", (place[-1] for places in runs.merged() for place in places))
    except RequestError:
        # Not in a ``finally``, because a job that is abandoned must not pause.
        runs.free()
        raise
    runs.free()
    return iter(each(in_order))


def may_be_first(index: Index, rows: BitMap, count: int, order: Order, has_ties_by_key: bool, work: Work) -> BitMap:
    """Return the first rows by the values of an order, and a few more. Unless keys break ties, all ties stay."""
    found = BitMap()
    for numbers, _values in _contenders(index, rows, count, order, has_ties_by_key, work):
        found |= bitmap_of(numbers.tobytes())
    return found


def _sorted_places(index: Index, numbers: Numbered, values: Numbered, order: Order, work: Work) -> list[Place]:
    work.spend(UNITS_PER_PLACE * len(numbers))
    keys = index.keys
    last = -1 if order.is_descending else 1
    places: list[Place] = []
    if order.text is None:
        for number, value in zip(numbers.tolist(), values.tolist(), strict=True):
            places.append((last, 0.0, keys[number], number) if isnan(value) else (0, value, keys[number], number))
    else:
        for number in numbers.tolist():
            text = order.text(number)
            places.append((last, b"", keys[number], number) if text is None else (0, text, keys[number], number))
    places.sort(reverse=order.is_descending)
    return places


def _contenders(
    index: Index, rows: BitMap, count: int, order: Order, has_ties_by_key: bool, work: Work
) -> Iterator[tuple[Numbered, Numbered]]:
    """Yield the rows that may be among the first, with their values."""
    sign = -1 if order.is_descending else 1
    # A rank ascends in either direction. It is a complex number, because numpy orders those by their real parts and
    # then by their imaginary parts: here by the value, and then by the start of the key.
    best = np.empty(0, complex)
    bound = complex(inf, inf)
    for numbers in pieces_of(rows, work):
        values = order.values(numbers)
        if count > SELECTED_MAX:
            yield numbers, values
            continue
        # An infinite value becomes the largest finite one, and then NaN becomes infinite.
        ranks = np.fmin(np.minimum(sign * values, float_info.max), inf).astype(complex)
        if has_ties_by_key:
            ranks.imag = sign * values_at(index.key_places, numbers)
        kept = np.flatnonzero(ranks <= bound)
        best = np.concatenate([best, ranks[kept]])
        if len(best) > count:
            best = np.partition(best, count - 1)[:count]
            bound = best[-1]
            kept = kept[ranks[kept] <= bound]
        yield numbers[kept], values[kept]


class _Runs:
    """Sorted lists of places, which include the first ``count`` of all that were added."""

    def __init__(self, count: int, order: Order, work: Work, bytes_max: int) -> None:
        self._count = count
        self._order = order
        self._work = work
        self._bytes_max = bytes_max
        self._runs: list[list[Place]] = []
        self._places = self._size_bytes = 0

    def add(self, places: list[Place]) -> None:
        """Add a sorted run. Raise RequestError."""
        del places[self._count :]
        self._runs.append(places)
        self._places += len(places)
        self._size_bytes += self._bytes_of(places)
        if self._places >= 2 * self._count + PIECE or self._size_bytes > self._bytes_max:
            self._keep_first()
        self._work.hold(self._size_bytes)

    def _bytes_of(self, places: list[Place]) -> int:
        size_bytes = PLACE_BYTES * len(places)
        if self._order.text is not None:
            size_bytes += sum([len(place[1]) for place in places if isinstance(place[1], bytes)])
        return size_bytes

    def _keep_first(self) -> None:
        if self._places <= self._count:
            raise TooManyResultsError
        run: list[Place] = []
        size_bytes = 0
        for places in self.merged():
            run += places
            size_bytes += self._bytes_of(places)
        self.free()
        self._runs, self._places, self._size_bytes = [run], len(run), size_bytes
        if size_bytes > self._bytes_max:
            raise TooManyResultsError

    def merged(self) -> Iterator[list[Place]]:
        """Yield the first places in order, in pieces."""
        first = islice(merge(*self._runs, reverse=self._order.is_descending), self._count)
        while places := [*islice(first, PIECE)]:
            self._work.spend(UNITS_PER_PLACE * len(places))
            yield places

    def free(self) -> None:
        """Drop all places, with pauses."""
        for run in self._runs:
            while run:
                del run[-PIECE:]
                pause()
