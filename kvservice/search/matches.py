"""Finds the rows of a view that match a query, and puts only the first of them in order."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from functools import partial
from heapq import merge
from itertools import islice, repeat
from math import inf
from sys import float_info
from typing import Any, Final, NamedTuple

import numpy as np
from pyroaring import BitMap

from kvservice.errors import RequestError, SearchError
from kvservice.keyspace.database import TimestampNeeded
from kvservice.keyspace.pausing import each_of
from kvservice.search.arguments import shown
from kvservice.search.content import Index, View, unpack
from kvservice.search.definitions import NUMERIC
from kvservice.search.filters import Column
from kvservice.search.postings import Numbered, pieces_of, values_at
from kvservice.search.query_parser import Query
from kvservice.search.rows import EXPIRY
from kvservice.search.work import Work

PIECE: Final = 1000
"""So many rows are sorted exactly between two pauses."""
PLACE_BYTES: Final = 150


class Order(NamedTuple):
    """What rows are sorted by, before their keys. Rows without a value come last in both directions."""

    values: Callable[[Numbered], Numbered] = partial(np.zeros_like, dtype=float)
    """NaN stands for none."""
    text: Callable[[int], bytes | None] | None = None
    """Decides between equal values."""
    is_descending: bool = False


def too_many_results() -> RequestError:
    """Return the error of a query whose results do not fit into the memory for one reply."""
    return RequestError("the results of this query are too large; ask for fewer with LIMIT or RETURN")


def matches(view: View, query: Query, work: Work, bytes_max: int) -> BitMap:
    """Return the rows that a query finds. Raise TimestampNeeded if one has expired by the wall clock only."""
    for key, reason in view.unreadable:
        raise RequestError(f"the key '{shown(key)}' cannot be indexed: {reason.decode()}; shorten or delete it")
    index, rows = view.index, query.filter.select(view.rows)
    if (earliest_ms := index.postings[EXPIRY].in_order.lowest) is not None and earliest_ms <= view.due_ms:
        expiry = Column(index, EXPIRY, work)
        expired = expiry.between(-inf, view.due_ms).select(rows)
        if expiry.between(view.expired_ms + 1, inf).select(expired):
            raise TimestampNeeded
        rows = rows - expired
    if query.nearest is None:
        return rows
    count, target = query.nearest[0], query.distances[query.nearest[1]]
    return BitMap([*first_rows(index, rows & target.stored.present, count, Order(target.distances), work, bytes_max)])


def order_of(index: Index, query: Query, name: bytes | None, work: Work) -> Order:
    if name is None and query.nearest is None:
        return Order()
    name = query.nearest[1] if name is None and query.nearest else name or b""
    if (target := query.distances.get(name)) is not None:
        return Order(target.distances)
    if (column := index.schema.columns.get(name)) is None:
        raise SearchError(f"Property `{shown(name)}` not loaded nor in schema")
    if index.schema.fields[column].kind == NUMERIC:
        return Order(partial(values_at, index.postings[column].first))
    if (kept := index.schema.sort_columns.get(column)) is None:
        return Order(text=lambda number: index.schema.sort_text(column, index.values[number], work))
    return Order(partial(values_at, index.text_places[kept]), lambda number: unpack(index.cells[number])[kept])


def first_rows(index: Index, rows: BitMap, count: int, order: Order, work: Work, bytes_max: int) -> Iterator[int]:
    """Return the first rows in an order."""
    runs: list[list[Any]] = []
    sign = -1 if order.is_descending else 1
    for numbers, values in _contenders(index, rows, count, order, work) if count else ():
        for first in range(0, len(numbers), PIECE):
            piece, texts = numbers[first : first + PIECE].tolist(), repeat((0, b""))
            work.spend(len(piece) >> 1)
            if order.text:
                texts = [(sign, b"") if text is None else (0, text) for text in map(order.text, piece)]
            keys = map(index.keys.__getitem__, piece)
            places = [*zip((sign * values[first : first + PIECE]).tolist(), texts, keys, piece, strict=False)]
            runs.append(sorted(places, reverse=order.is_descending)[:count])
            if (bytes_max := bytes_max - sum([PLACE_BYTES + len(each[1][1]) for each in runs[-1]])) < 0:
                raise too_many_results()
    in_order = runs[0] if len(runs) == 1 else each_of(islice(merge(*runs, reverse=order.is_descending), count))
    return (place[-1] for place in in_order)


def _contenders(index: Index, rows: BitMap, count: int, order: Order, work: Work) -> Iterator[tuple[Any, Any]]:
    """Yield the rows that may be among the first, with values that ascend in either direction."""
    kept, best, bound, sign = [], np.empty(0, complex), complex(inf, inf), -1 if order.is_descending else 1
    for numbers in pieces_of(rows, work):
        values = np.fmin(np.minimum(sign * order.values(numbers), float_info.max), inf)
        if len(rows) <= 4 * count:
            yield numbers, values
            continue
        # numpy orders complex numbers by their real parts, and then by their imaginary parts.
        places = values.astype(complex)
        if not order.text:
            places.imag = sign * values_at(index.key_places, numbers)
        is_near = places <= bound
        kept.append((numbers[is_near], places[is_near]))
        if len(best := np.concatenate([best, kept[-1][1]])) >= 2 * count:
            bound = (best := np.partition(best, count - 1)[:count])[-1]
    for numbers, places in kept:
        yield numbers[is_near := places <= bound], places.real[is_near]
