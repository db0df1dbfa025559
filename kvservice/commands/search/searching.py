"""FT.SEARCH: tests the rows that a query's postings name, and keeps the first matches in order.

Guarantees: ties are broken by key, so all nodes page alike. Expired keys are neither counted nor returned.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from itertools import islice
from math import inf
from typing import Any, Final

from kvservice.commands.base.declare import CommandGroup
from kvservice.commands.search.filters import EVERYTHING, postings_in
from kvservice.commands.search.indexes import find
from kvservice.commands.search.options import Options
from kvservice.commands.search.query_parser import Query
from kvservice.commands.search.reading import current_index, timed_work
from kvservice.commands.search.results import Fields, reply_of, too_many_results
from kvservice.errors import RequestError, SearchError
from kvservice.protocol.reply import Reply
from kvservice.protocol.scopes import without_scope
from kvservice.protocol.table import Args
from kvservice.search.arguments import shown
from kvservice.search.content import NUMBER_BYTES, Index, numbers_in, unpack
from kvservice.search.definitions import NUMERIC
from kvservice.search.rows import Row, term_of
from kvservice.search.vectors import BYTES_PER_UNIT
from kvservice.search.work import Work
from kvservice.state_machine.context import Context
from kvservice.structures import Set, SortedSet

PIECE: Final = 128
TESTS_PER_UNIT: Final = 8
SORTED_BYTES: Final = 4096

command = CommandGroup("search")


@command(
    "ft.search index query [option+]", "readonly", since="8.0.0", level=6, reads_node_state=True,
    complexity="O(N) where N is the number of keys that the narrowest condition matches",
)  # fmt: skip
def search(ctx: Context, args: Args) -> Reply:
    """Returns the hashes or documents of an index that match a query."""
    _name, definition = find(ctx, *without_scope(args[1]))
    options = Options(args[3:])
    work = timed_work(ctx, options.timeout_ms)
    with current_index(ctx, definition, work) as index:
        query = Query(bytes(args[2]), index, work, options.parameters, options.dialect, options.is_verbatim)
        if len(index.unreadable):
            key, reason = index.unreadable.at(0)
            raise RequestError(f"the key '{shown(key)}' cannot be indexed: {reason.decode()}; shorten or delete it")
        total, keys = _Search(ctx, index, query, options, work).page()
        return reply_of(ctx.databases[0], index.schema, query, options, total, keys, work, ctx.replies.bytes_max)


class _Ranking:
    """The first keys in the order of a number, a text and the key. A sorted set needs no long sort at the end."""

    def __init__(self, count: int, bytes_max: int, *, is_descending: bool = False) -> None:
        self._count, self._bytes_max, self._is_descending = count, bytes_max, is_descending
        self._kept = SortedSet()
        self.last: tuple[float, bytes, bytes] | None = None
        """Once there are enough keys, a place that is too far back."""

    def add(self, key: bytes, number: float, text: bytes = b"") -> None:
        if self.last is not None and ((number, text, key) > self.last) != self._is_descending:
            return
        kept = self._kept
        # Two zero bytes end the text, so that members sort as the pairs of text and key do.
        kept.put(text.replace(b"\0", b"\0\1") + b"\0\0" + key, number)
        if len(kept) > self._count:
            [(member, number)] = kept.take(0 if self._is_descending else self._count, 1)
            text, _, key = member.partition(b"\0\0")
            self.last = number, text.replace(b"\0\1", b"\0"), key
        if kept.cost > self._bytes_max:
            raise too_many_results()

    def in_order(self, offset: int = 0) -> Iterator[bytes]:
        for rank in range(len(self._kept))[:: -1 if self._is_descending else 1][offset:]:
            [member] = self._kept.names(rank, 1)
            yield member.partition(b"\0\0")[2]


class _Search:
    """One run of a query."""

    def __init__(self, ctx: Context, index: Index, query: Query, options: Options, work: Work) -> None:
        self._ctx, self._index, self._query, self._options, self._work = ctx, index, query, options, work
        self._db = db = ctx.databases[0]
        due_ms = db.expiry.next_expiry_ms() if db.expiry_count else None
        self._has_expired_keys = due_ms is not None and db.clock.is_due(due_ms)

    def page(self) -> tuple[int, Iterator[bytes]]:
        """Return the number of matches, and the keys that LIMIT asks for."""
        query, options, total = self._query, self._options, 0
        place_of = self._order()
        if query.filter is EVERYTHING and not (options.count or query.nearest or self._has_expired_keys):
            return len(self._index.rows), iter(())
        count = options.offset + options.count
        ranking = _Ranking(count, self._ctx.replies.bytes_max, is_descending=options.is_descending)
        for row in self._matches() if query.nearest is None else self._nearest(*query.nearest):
            total += 1
            if count:
                number, text = place_of(row)
                ranking.add(row[0], number, text)
        return total, ranking.in_order(options.offset)

    def _order(self) -> Callable[[Row], tuple[float, bytes]]:
        """Return what gives a row its place. Rows without a value come last in both directions."""
        schema, query, work, name = self._index.schema, self._query, self._work, self._options.sort_by
        last = (-inf, b"") if self._options.is_descending else (inf, b"2")
        if name is None and query.nearest is None:
            return lambda _row: last
        name = query.nearest[1] if name is None and query.nearest else name or b""
        if (target := query.distances.get(name)) is not None:
            return lambda row: last if (distance := target.distance(row[0], work)) is None else (distance, b"1")
        if (column := schema.columns.get(name)) is None:
            raise SearchError(f"Property `{shown(name)}` not loaded nor in schema")
        field = schema.fields[column]
        if field.kind == NUMERIC:
            return lambda row: (numbers[0], b"1") if (numbers := numbers_in(row[column])) else last
        fields = Fields(self._db, schema, {name: name}, work, as_arrays=False)
        keeps_case = "SORTABLE" not in field.flags or "UNF" in field.flags

        def by_text(row: Row) -> tuple[float, bytes]:
            text = dict(fields.of(row[0])).get(name)
            return last if text is None else (0.0, term_of(text[:SORTED_BYTES], keeps_case=keeps_case))

        return by_text

    def _matches(self) -> Iterator[Row]:
        test, spend, db = self._query.filter.test, self._work.spend, self._db
        units = 1 + self._query.filter.tests // TESTS_PER_UNIT
        for piece in self._candidates(units):
            if is_light := units == 1 and sum(map(len, piece)) >> 12 < PIECE:
                spend(len(piece))
            for packed in piece:
                if not is_light:
                    spend(units + (len(packed) >> 12))
                row = unpack(packed)
                if test(row) and not (self._has_expired_keys and db.get(row[0]) is None):
                    yield row

    def _candidates(self, units: int) -> Iterator[list[Any]]:
        """Yield the packed rows that may match, each once."""
        rows, spans = self._index.rows, self._query.filter.spans
        count = len(rows) if spans is None else min(len(rows), postings_in(spans))
        self._ctx.expect(count * units)
        if spans is None or count == len(rows):
            for first in range(0, len(rows), PIECE):
                yield [packed for _number, packed in rows.items(first, PIECE)]
            return
        seen = Set()
        for postings, ranks in spans:
            for first in ranks[::PIECE]:
                numbers = [name[-NUMBER_BYTES:] for name in postings.names(first, min(PIECE, ranks.stop - first))]
                self._work.spend(len(numbers) // TESTS_PER_UNIT)
                yield rows.get_all([*filter(seen.put, numbers)], 0)

    def _nearest(self, count: int, name: bytes) -> Iterator[Row]:
        index, target, ranking = self._index, self._query.distances[name], _Ranking(count, self._ctx.replies.bytes_max)
        stored, size = target.stored, max(1, min(PIECE, 500 * BYTES_PER_UNIT // len(target.packed)))
        if self._query.filter is EVERYTHING:
            self._ctx.expect(stored.cost // BYTES_PER_UNIT)
            pieces: Iterable[Any] = (stored.items(first, size) for first in range(0, len(stored), size))
        else:
            found = ((row[0], packed) for row in self._matches() if (packed := stored.get(row[0])))
            pieces = iter(lambda: [*islice(found, size)], [])
        for piece in pieces if count else ():
            for key, distance in target.within(ranking.last[0] if ranking.last else inf, piece, self._work):
                self._work.spend(1)
                if not (self._has_expired_keys and self._db.get(key) is None):
                    ranking.add(key, distance)
        for key in ranking.in_order():
            row: Any = index.rows.get(index.numbers.get(key) or b"")
            self._work.spend(2 + (len(row) >> 12))
            yield unpack(row)
