"""Reads the properties of an aggregation's results from the rows of a view.

Unlike the fields that FT.SEARCH returns, properties have types, which decide how they compare: a NUMERIC field and a
JSON number are numbers. Of several matches of a path, only the first counts. In dialect 3, so does only the first
element of an array, although the reply shows everything.

As in Redis, a step that uses a SORTABLE tag or text without LOAD sees it as FT.SEARCH sorts it: that of a hash in lower
case unless it is UNF, and that of a document without the array around it.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Collection, Mapping
from math import isnan, nan
from typing import Final

from kvservice.documents.paths import Path, parse_path
from kvservice.errors import RequestError
from kvservice.search.arguments import number_in
from kvservice.search.budget import TEXT_BYTES_PER_UNIT, ResultBudget, text_bytes_in, text_bytes_of
from kvservice.search.content import Index
from kvservice.search.definitions import NUMERIC
from kvservice.search.expressions import Matches, Properties, Property, Value
from kvservice.search.field_values import matches_in
from kvservice.search.rows import first_element, plain
from kvservice.search.words import folded
from kvservice.search.work import Work
from kvservice.structures import Document, Hash

KEY: Final = b"__key"
PATHS_BYTES_MAX: Final = 64 * 1024
"""Of all fields that a query reads from its keys. A parsed path takes up to 300 times its length."""
FIELDS_PIECE: Final = 100
UNITS_PER_DOCUMENT: Final = 3
FOLDED_BYTES_PER_UNIT: Final = 256

_FOLDED_PIECE: Final = re.compile(rb".{1,16384}[\x80-\xbf]{0,3}", re.DOTALL)
"""So much of a text is folded without a pause. It ends with a whole character."""

_Reader = Callable[[int, Properties], Property]
"""Returns one property for a row, or NaN if it has none. No key can hold NaN as a number."""


class Loader:
    """Makes the functions that add properties to the result for a row."""

    def __init__(self, index: Index, work: Work, budget: ResultBudget, *, as_arrays: bool) -> None:
        # as_arrays: as in dialect 3, a path gives Matches.
        self._index, self._work, self._budget, self._as_arrays = index, work, budget, as_arrays
        self._paths_bytes = 0

    def of_fields(
        self, sources: Mapping[bytes, bytes], computed: Collection[bytes], as_sorted: Collection[bytes]
    ) -> Callable[[int, Properties], None]:
        """Return the function for one LOAD.

        ``computed`` are the names of the distances and the score, and ``as_sorted`` those of the SORTABLE fields that
        the client has not loaded itself.
        """
        readers = {name: self._reader(source, computed, name in as_sorted) for name, source in sources.items()}

        def load(row: int, properties: Properties) -> None:
            text_bytes = text_bytes_of(properties.values())
            self._work.spend(len(properties))
            for name, read in readers.items():
                self._work.spend(1)
                value = read(row, properties)
                if more_bytes := text_bytes_in(value):
                    # One result can have many copies of a long text.
                    text_bytes += more_bytes
                    self._budget.check_room(len(properties), text_bytes)
                if not (isinstance(value, float) and isnan(value)):
                    properties[name] = value

        return load

    def load_all(self, row: int, properties: Properties) -> None:
        """Do ``LOAD *``. Properties that the result has already keep their values."""
        value = self._index.value_of(row)
        if isinstance(value, Document):
            self._work.spend(1)
            properties[b"$"] = self._property([value.text], is_sorted=False)
            return
        self._budget.check_room(len(value), 0)
        for first in range(0, len(value), FIELDS_PIECE):
            for name, text in value.items(first, FIELDS_PIECE):
                self._work.spend(1 + len(name) // TEXT_BYTES_PER_UNIT)
                properties.setdefault(name, text)

    def _reader(self, source: bytes, computed: Collection[bytes], is_sorted: bool) -> _Reader:
        index, schema = self._index, self._index.schema
        self._work.spend(1)
        if source in computed:
            return lambda _row, properties: properties.get(source, nan)
        if source == KEY:
            return lambda row, _properties: index.keys[row]
        column = schema.columns.get(source)
        if column is not None and schema.fields[column].kind == NUMERIC:
            numbers = index.postings[column].first
            if not schema.definition.is_on_json:
                return lambda row, _properties: numbers[row]
            return lambda row, _properties: self._without_number(row, column) if isnan(numbers[row]) else numbers[row]
        path = source if column is None else schema.fields[column].path
        self._paths_bytes += len(path)
        if self._paths_bytes > PATHS_BYTES_MAX:
            raise RequestError(f"the fields and paths of LOAD may have at most {PATHS_BYTES_MAX} bytes in all")
        if not schema.definition.is_on_json:
            is_folded = is_sorted and column is not None and schema.is_folded(column)
            return lambda row, _properties: self._of_hash(row, path, is_folded)
        if column is None and not path.startswith(b"$"):
            return lambda _row, _properties: nan
        self._work.spend(len(path))
        parsed = parse_path(path)
        return lambda row, _properties: self._of_document(row, parsed, is_sorted)

    def _without_number(self, row: int, column: int) -> Value:
        """Return null if a NUMERIC field has a match, and otherwise NaN. The index has no number for either."""
        document = self._index.value_of(row)
        assert isinstance(document, Document)
        self._work.spend(UNITS_PER_DOCUMENT)
        [texts] = matches_in(document, [self._index.schema.paths(self._work)[column]], self._work)
        return None if texts else nan

    def _of_hash(self, row: int, field: bytes, is_folded: bool) -> Value:
        value = self._index.value_of(row)
        assert isinstance(value, Hash)
        self._work.spend(len(field) // TEXT_BYTES_PER_UNIT)
        text = value.get(field)
        if text is None:
            return nan
        return self._folded(text) if is_folded else text

    def _folded(self, text: bytes) -> bytes:
        pieces = []
        for piece in _FOLDED_PIECE.finditer(text):
            pieces.append(folded(piece[0]))
            self._work.spend(1 + len(piece[0]) // FOLDED_BYTES_PER_UNIT)
        return b"".join(pieces)

    def _of_document(self, row: int, path: Path, is_sorted: bool) -> Property:
        document = self._index.value_of(row)
        assert isinstance(document, Document)
        self._work.spend(UNITS_PER_DOCUMENT)
        [texts] = matches_in(document, [path], self._work)
        return self._property(texts, is_sorted) if texts else nan

    def _property(self, texts: list[bytes], is_sorted: bool) -> Property:
        """Return the property for the JSON texts that a path has matched."""
        self._work.spend(len(texts[0]) // TEXT_BYTES_PER_UNIT)
        value = _typed(first_element(texts[0], self._work) if is_sorted or self._as_arrays else texts[0])
        return Matches(value, b"[%b]" % b",".join(texts)) if self._as_arrays else value


def _typed(text: bytes) -> Value:
    if text in (b"true", b"false"):
        return float(text == b"true")
    number = number_in(text)
    return plain(text) if number is None else number
