"""Runs the steps of an aggregation as a chain of generators over the matches of a query.

Only GROUPBY and SORTBY keep results. A field of the schema that a step uses without LOAD is loaded just before it.
search/first_page leaves out the matches that cannot reach the reply.

Guarantees: matches enter the chain in the order of their keys, or of their distances with KNN, and sorting is stable.
So sums, groups and pages are alike on all nodes. Every loop pauses, and all that is kept counts towards one budget.
Leaves to the caller: bounding the number of steps and the size of their arguments, and counting the final results.
"""

from __future__ import annotations

from array import array
from collections.abc import Callable, Iterable, Iterator, Sequence
from heapq import merge
from math import inf, isnan, nan
from typing import Final, NamedTuple

import numpy as np

from kvservice.errors import SearchError
from kvservice.keyspace.pausing import pause
from kvservice.search.arguments import shown, unsupported
from kvservice.search.budget import OBJECT_BYTES_MAX, ResultBudget, text_bytes_of
from kvservice.search.content import View
from kvservice.search.expressions import Expression, Properties, Property, Value, as_number, parse_expression, value_of
from kvservice.search.first_page import SCORE, FirstPage
from kvservice.search.loading import KEY, Loader
from kvservice.search.matches import matches
from kvservice.search.postings import Numbered
from kvservice.search.query_parser import Query
from kvservice.search.ranking import Scorer
from kvservice.search.rows import SORTED_BYTES
from kvservice.search.steps import Apply, Group, Keep, Load, LoadAll, Page, SortKey, Step
from kvservice.search.work import Work

COMPUTED_PIECE: Final = 2000
"""So many distances and scores are computed together."""
PARSED_BYTES_PER_BYTE: Final = 400
"""The most memory that an expression takes, for each byte of its text."""
HASHED_BYTES_PER_UNIT: Final = 2048
RUN_BYTES: Final = 128 * 1024
"""Results of this size, at most about 150, are sorted without a pause."""
UNITS_PER_SORT_KEY: Final = 3
"""For one result, when it is sorted or merged."""

_INVERTED: Final = bytes(reversed(range(256)))
_NULL, _NUMBER, _TEXT, _MISSING = range(4)
"""The ascending order of the kinds of values."""


class _Result(NamedTuple):
    row: int | None
    """None for a group."""
    properties: Properties


class _Placed(NamedTuple):
    """A result that is being sorted. No two have the same ``arrival``, so later members are never compared."""

    place: list[float | str]
    arrival: int
    result: _Result


class _Summary:
    """What the reducers need to know about the numbers in one property of a group's members."""

    __slots__ = ("count", "highest", "lowest", "total")

    def __init__(self) -> None:
        self.count, self.total, self.lowest, self.highest = 0, 0.0, inf, -inf

    def add(self, number: float) -> None:
        self.count += 1
        self.total += number
        self.lowest = min(self.lowest, number)
        self.highest = max(self.highest, number)

    def reduced(self, function: str) -> float:
        match function:
            case "COUNT":
                return float(self.count)
            case "MIN":
                return self.lowest
            case "MAX":
                return self.highest
            case "SUM":
                return self.total if self.count else nan
        assert function == "AVG"
        return self.total / self.count if self.count else nan


_Groups = dict[tuple[Value, ...], tuple[list[Property], list[_Summary]]]
"""By the values in which its members agree: the properties that its first member has for them, and its summaries."""


class Aggregation:
    """One run of a pipeline."""

    def __init__(self, view: View, query: Query, work: Work, budget: ResultBudget, *, has_scores: bool) -> None:
        self._view, self._query, self._work, self._budget = view, query, work, budget
        self._loader = Loader(view.index, work, budget, as_arrays=query.has_arrays)
        self._computed: dict[bytes, Callable[[Numbered], Numbered]] = {}
        for name, target in query.distances.items():
            self._computed[name] = target.distances
        if has_scores:
            self._computed[SCORE] = Scorer(view, query.filter.words, work).scores
        self._known = set(self._computed)
        """The properties that results can have after the steps so far."""
        self._as_sorted: set[bytes] = set()
        """Those of them that are SORTABLE fields which only ``_having`` has loaded."""
        self._is_grouped = self._has_whole_hashes = False
        self._parsed_bytes = 0
        self._groups: list[_Groups] = []
        self._runs: list[list[_Placed]] = []
        """These two are all that the steps keep. A complete run leaves each of them empty."""
        self.total = 0
        """After the run: how many results the last FILTER or GROUPBY has left, or else the number of matches."""

    def run(self, steps: Sequence[Step]) -> Iterator[Properties]:
        """Yield the final results."""
        view, query, work = self._view, self._query, self._work
        first_page = FirstPage(view.index, query, steps, self._computed, work)
        numbers = array("I")
        results = self._results_of(numbers)
        for step in first_page.steps:
            results = self._chained(step, results)
        # Only now, so that a wrong step fails at once.
        bytes_max = min(self._budget.bytes_max, OBJECT_BYTES_MAX)
        rows = matches(view, query, work, bytes_max)
        self.total = len(rows)
        numbers.extend(first_page.rows_of(rows, bytes_max))
        for result in results:
            yield result.properties

    def free(self) -> None:
        """Drop what a failed run has kept, with pauses."""
        for groups in self._groups:
            while groups:
                groups.popitem()
                pause()
        for run in self._runs:
            while run:
                run.pop()
                pause()

    # -- building the chain -------------------------------------------------------------------------------------------

    def _chained(self, step: Step, results: Iterator[_Result]) -> Iterator[_Result]:
        """Check a step, and return the generator that applies it to the results of the steps before it."""
        match step:
            case Load() | LoadAll() if self._is_grouped:
                raise unsupported("LOAD after GROUPBY")
            case Load(sources):
                self._as_sorted.difference_update(sources)
                return self._with_fields(sources, results)
            case LoadAll():
                self._has_whole_hashes = not self._view.index.schema.definition.is_on_json
                if as_stored := {name: name for name in sorted(self._as_sorted) if self._is_in_whole_hash(name)}:
                    results = self._chained(Load(as_stored), results)
                return self._loaded(self._loader.load_all, results)
            case Apply(text, name):
                expression, used = self._parsed(text)
                results = self._having(used, results)
                self._known.add(name)
                self._as_sorted.discard(name)
                return self._applied(expression, name, results)
            case Keep(text):
                expression, used = self._parsed(text)
                return self._filtered(expression, self._having(used, results))
            case Group(names, reducers):
                used = names + [reducer.source for reducer in reducers if reducer.source is not None]
                results = self._having(used, results)
                self._known = {*names, *(reducer.name for reducer in reducers)}
                self._is_grouped = True
                return self._grouped(step, results)
            case Page(keys):
                return self._paged(step, self._having([key.name for key in keys], results))

    def _parsed(self, text: bytes) -> tuple[Expression, list[bytes]]:
        self._parsed_bytes += PARSED_BYTES_PER_BYTE * len(text)
        self._work.hold(self._parsed_bytes)
        return parse_expression(text, self._work)

    def _having(self, names: Iterable[bytes], results: Iterator[_Result]) -> Iterator[_Result]:
        """Load those of some properties that no step has made yet."""
        sources = {name: name for name in names if name not in self._known}
        schema = self._view.index.schema
        for name in sources:
            is_loadable = name == KEY or name in schema.columns or self._has_whole_hashes
            if self._is_grouped or not is_loadable:
                raise SearchError(f"Property `{shown(name)}` not loaded nor in schema")
            if schema.columns.get(name) in schema.sort_columns and not self._is_in_whole_hash(name):
                self._as_sorted.add(name)
        return self._with_fields(sources, results) if sources else results

    def _is_in_whole_hash(self, name: bytes) -> bool:
        """Return whether ``LOAD *`` has loaded a field of the schema, which it does only under the hash's name."""
        schema = self._view.index.schema
        return self._has_whole_hashes and schema.fields[schema.columns[name]].path == name

    def _with_fields(self, sources: dict[bytes, bytes], results: Iterator[_Result]) -> Iterator[_Result]:
        self._known.update(sources)
        return self._loaded(self._loader.of_fields(sources, self._computed, self._as_sorted), results)

    # -- the generators -----------------------------------------------------------------------------------------------

    def _results_of(self, numbers: array[int]) -> Iterator[_Result]:
        size = 1 + COMPUTED_PIECE // max(1, len(self._computed))
        for first in range(0, len(numbers), size):
            piece = numbers[first : first + size]
            columns = {name: compute(np.array(piece, "I")).tolist() for name, compute in self._computed.items()}
            for at, row in enumerate(piece):
                self._work.spend(1 + len(columns))
                yield _Result(row, {name: values[at] for name, values in columns.items() if not isnan(values[at])})

    def _loaded(self, load: Callable[[int, Properties], None], results: Iterator[_Result]) -> Iterator[_Result]:
        for result in results:
            assert result.row is not None, "nothing is loaded after GROUPBY"
            load(result.row, result.properties)
            yield result

    def _applied(self, expression: Expression, name: bytes, results: Iterator[_Result]) -> Iterator[_Result]:
        for result in results:
            self._work.spend(1)
            result.properties[name] = expression(result.properties)
            yield result

    def _filtered(self, expression: Expression, results: Iterator[_Result]) -> Iterator[_Result]:
        passed = 0
        for result in results:
            self._work.spend(1)
            if value_of(expression(result.properties)):
                passed += 1
                yield result
        self.total = passed

    def _grouped(self, step: Group, results: Iterator[_Result]) -> Iterator[_Result]:
        groups: _Groups = {}
        self._groups.append(groups)
        for result in results:
            get = result.properties.get
            values = tuple([self._hashed(value_of(get(name))) for name in step.names])
            group = groups.get(values)
            if group is None:
                common = [get(name) for name in step.names]
                self._budget.add_result(len(common) + len(step.reducers), text_bytes_of(common))
                group = groups[values] = common, [_Summary() for _ in step.reducers]
            self._work.spend(1 + len(step.reducers))
            for reducer, summary in zip(step.reducers, group[1], strict=True):
                number = 1.0 if reducer.source is None else as_number(value_of(get(reducer.source)))
                if number is not None:
                    summary.add(number)
        self.total = len(groups)
        for values in _drained([*groups]):
            common, summaries = groups.pop(values)
            self._budget.remove_result(len(common) + len(step.reducers), text_bytes_of(common))
            properties = dict(zip(step.names, common, strict=True))
            for reducer, summary in zip(step.reducers, summaries, strict=True):
                properties[reducer.name] = summary.reduced(reducer.function)
            yield _Result(None, properties)

    def _hashed(self, value: Value) -> Value:
        """Prepare a value for the key of a group."""
        if isinstance(value, bytes):
            self._work.spend(1 + len(value) // HASHED_BYTES_PER_UNIT)
            hash(value)  # Python keeps it, so there is a pause between two long texts.
            return value
        self._work.spend(1)
        # Two NaN are the same key only if they are the same object.
        return nan if value is not None and isnan(value) else value

    def _paged(self, page: Page, results: Iterator[_Result]) -> Iterator[_Result]:
        end = page.offset + page.size
        if page.keys:
            results = self._first_in_order(page.keys, end, results)
        # Those after the page are read too, because the total counts what an earlier FILTER leaves.
        for position, result in enumerate(results):
            if page.offset <= position < end:
                yield result

    def _first_in_order(self, keys: Sequence[SortKey], count: int, results: Iterator[_Result]) -> Iterator[_Result]:
        """A merge sort that keeps at most about twice as many results as are wanted."""
        runs: list[list[_Placed]] = []
        held = 0
        for run in self._sorted_runs(keys, results):
            self._runs.append(run)
            runs.append(run)
            held += len(run)
            if held > 2 * count:
                runs, held = [self._merged(runs, count)], count
        for placed in _drained(self._merged(runs, count)):
            self._budget.remove_result(*_size_of(placed))
            yield placed.result

    def _sorted_runs(self, keys: Sequence[SortKey], results: Iterator[_Result]) -> Iterator[list[_Placed]]:
        run: list[_Placed] = []
        run_bytes = 0
        for arrival, result in enumerate(results):
            self._work.spend(UNITS_PER_SORT_KEY * len(keys))
            run.append(_Placed([part for key in keys for part in _place(key, result.properties)], arrival, result))
            run_bytes += self._budget.add_result(*_size_of(run[-1]))
            if run_bytes >= RUN_BYTES:
                yield sorted(run)
                run, run_bytes = [], 0
        yield sorted(run)

    def _merged(self, runs: list[list[_Placed]], count: int) -> list[_Placed]:
        """Return the first results of some sorted runs, and free the others."""
        first: list[_Placed] = []
        self._runs.append(first)
        for placed in merge(*map(_drained, runs)):
            self._work.spend(UNITS_PER_SORT_KEY * len(placed.place))
            if len(first) < count:
                first.append(placed)
            else:
                self._budget.remove_result(*_size_of(placed))
        return first


def _drained[Item](items: list[Item]) -> Iterator[Item]:
    """Yield the items of a list while emptying it, so that they are not all freed in one long step."""
    items.reverse()
    while items:
        yield items.pop()


def _place(key: SortKey, properties: Properties) -> tuple[int, float | str]:
    """Return a pair that ascends in the wanted order. Missing values and NaN come last in both directions."""
    value = value_of(properties.get(key.name, nan))
    sign = -1 if key.is_descending else 1
    if value is None:
        return sign * _NULL, 0
    if not isinstance(value, bytes):
        return (_MISSING, 0) if isnan(value) else (sign * _NUMBER, sign * value)
    if key.is_descending:
        # The last character is above every byte, so a text comes after the longer ones that begin with it.
        return -_TEXT, value[:SORTED_BYTES].translate(_INVERTED).decode("latin-1") + "\u0100"
    return _TEXT, value[:SORTED_BYTES].decode("latin-1")


def _size_of(placed: _Placed) -> tuple[int, int]:
    """Return the number of values and the bytes of text. A character of a place takes up to two bytes."""
    properties = placed.result.properties
    place_bytes = sum([2 * len(part) for part in placed.place if isinstance(part, str)])
    return len(properties), text_bytes_of(properties.values()) + place_bytes
