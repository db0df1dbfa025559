"""Reads the values of an index's fields from a document or a hash, and checks their types and sizes.

Guarantees: ``values_of`` decides whether a key is in the index, and does so alike on every node, because
FT.DROPINDEX DD depends on it.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from typing import Final, cast

from msgspec import json

from kvservice.documents.limits import Budget
from kvservice.documents.paths import Path, parse_path, texts_at
from kvservice.errors import RequestError, SearchError
from kvservice.keyspace.globe import LATITUDE_MAX, LONGITUDE_MAX
from kvservice.keyspace.pausing import each
from kvservice.search import vectors
from kvservice.search.arguments import NUMBER_BYTES_MAX, number_in, shown
from kvservice.search.definitions import GEO, NUMERIC, TAG, TEXT, VECTOR, Field, VectorFormat
from kvservice.search.work import Work
from kvservice.structures import Document, ExpiringHash, Hash

type Values = list[bytes] | list[float]
"""Of one field: texts, packed vectors, numbers, or longitudes and latitudes in turn."""

ROW_BYTES_MAX: Final = 16 << 20
"""The indexed values of one key together."""
LIST_BYTES_MAX: Final = 1 << 20
"""The values of any field that is not a single text. Tags are parsed or split without a pause."""
NUMBERS_PIECE_BYTES: Final = 1024
"""A longer array is parsed in pieces, because a float such as 5e-324 takes 15 us."""

# What ``values_of`` spends decides whether a logged FT.DROPINDEX DD deletes its keys. Changing these costs, where they
# are spent, or the limits above needs a new feature level. The costs of building cells decide nothing in the log.
UNITS_PER_FIELD: Final = 5
UNITS_PER_PATH: Final = 1
UNITS_PER_PATH_BYTE: Final = 1
UNITS_PER_MATCH: Final = 1
UNITS_PER_PLACE: Final = 1
UNITS_PER_NUMBERS_PIECE: Final = 16
VISITS_PER_UNIT: Final = 2
DOCUMENT_BYTES_PER_UNIT: Final = 2048
JSON_BYTES_PER_UNIT: Final = 256
HASH_BYTES_PER_UNIT: Final = 4096
UNCHECKED_BYTES_MAX: Final = 64
"""A field up to this size is not checked against the limits."""

_DECODERS: Final[dict[str, Callable[[bytes], object]]] = {
    TAG: json.Decoder(str | bool | list[str | bool | None] | None).decode,
    TEXT: json.Decoder(str | list[str | None] | None).decode,
    GEO: json.Decoder(str | list[str | None] | None).decode,
    NUMERIC: json.Decoder(float | list[float | None] | None).decode,
    VECTOR: json.Decoder(float | list[float] | None).decode,
}


class InvalidValueError(Exception):
    """A value has the wrong type for its field, which keeps its key out of the index, as in Redis."""


class UnreadableError(Exception):
    """A key belongs in the index, but exceeds a limit. Queries then fail, because they would be partial."""


def too_large(field: Field) -> UnreadableError:
    """Return the error for a field that exceeds a limit."""
    return UnreadableError(f"its field `{shown(field.name)}` is too large")


def is_place(longitude: float, latitude: float) -> bool:
    """Return whether coordinates are within the bounds that Redis has."""
    return abs(longitude) <= LONGITUDE_MAX and abs(latitude) <= LATITUDE_MAX


def matches_in(document: Document, paths: Sequence[Path], work: Work) -> list[list[bytes]]:
    """Return the texts of what each path matches. Raise RequestError at a limit of documents/limits."""
    work.spend(len(paths) * (UNITS_PER_PATH + len(document.text) // DOCUMENT_BYTES_PER_UNIT))
    before = work.units
    budget = Budget(lambda visits: work.spend(before + visits // VISITS_PER_UNIT - work.units))
    return texts_at(document.text, paths, budget)


def _live_field(value: Hash | ExpiringHash, name: bytes, is_expired: Callable[[int], bool]) -> bytes | None:
    """Return a field of a hash, unless it has expired."""
    if not isinstance(value, ExpiringHash):
        return value.get(name)
    deadline_ms = value.deadline_of(name)
    return None if deadline_ms is not None and is_expired(deadline_ms) else value.fields.get(name)


class ValueReader:
    """Reads the fields of one definition."""

    def __init__(self, fields: Sequence[Field]) -> None:
        self._fields = fields
        self._paths: list[Path] = []

    def paths(self, work: Work) -> list[Path]:
        """Return the path of each field in a document. The first call parses them, and pays for that."""
        if not self._paths:
            paths = []
            for field in self._fields:
                work.spend(UNITS_PER_PATH_BYTE * len(field.path))
                paths.append(parse_path(field.path))
            self._paths = paths
        return self._paths

    def values_of(
        self, value: Document | Hash | ExpiringHash, is_expired: Callable[[int], bool], work: Work
    ) -> Iterator[Values | None]:
        """Yield the values of each field, or None if it is missing. Raise InvalidValueError or UnreadableError."""
        is_json = isinstance(value, Document)
        left_bytes = ROW_BYTES_MAX
        work.spend(UNITS_PER_FIELD * len(self._fields))
        for field, texts in zip(self._fields, self._texts_of(value, is_expired, work), strict=True):
            if not texts:
                yield None
                continue
            size_bytes = sum(map(len, texts))
            left_bytes -= size_bytes
            if size_bytes > UNCHECKED_BYTES_MAX:
                is_one_text = field.kind == TEXT and len(texts) == 1 and not (is_json and texts[0].startswith(b"["))
                if left_bytes < 0 or (size_bytes > LIST_BYTES_MAX and not is_one_text):
                    raise too_large(field)
                work.spend(size_bytes // (JSON_BYTES_PER_UNIT if is_json else HASH_BYTES_PER_UNIT))
            try:
                yield json_values(field, texts, work) if is_json else hash_values(field, texts[0])
            except ValueError:
                raise InvalidValueError(f"Invalid {field.kind} value in field `{shown(field.name)}`") from None

    def _texts_of(
        self, value: Document | Hash | ExpiringHash, is_expired: Callable[[int], bool], work: Work
    ) -> list[list[bytes]]:
        if not isinstance(value, Document):
            texts = [_live_field(value, field.path, is_expired) for field in self._fields]
            return [[] if text is None else [text] for text in texts]
        try:
            return matches_in(value, self.paths(work), work)
        except SearchError:
            raise  # ``work`` has ended the job, which is not this key's fault
        except RequestError as error:
            raise UnreadableError(error.text) from None


def hash_values(field: Field, text: bytes) -> Values:
    """Return the values in a field of a hash. Raise ValueError."""
    if field.vector is not None:
        return [vectors.from_blob(field.vector, text)]
    if field.kind == NUMERIC:
        return [_number(text)]
    if field.kind == GEO:
        return _place(text)
    return [text]


def json_values(field: Field, texts: list[bytes], work: Work) -> Values:
    """Return the values in the matches of a field's path, without nulls. Raise ValueError."""
    decoded = [_decoded(field.kind, text, work) for text in texts]
    values = [value for value in decoded if value is not None]
    if field.vector is not None:
        return _vectors(field.vector, values)
    if list in map(type, values):
        if len(values) > 1:
            raise ValueError("only a single match may be an array")
        values = [item for item in cast("list[object]", values[0]) if item is not None]
    if field.kind == NUMERIC:
        return cast("list[float]", values)
    strings = [value.encode() if type(value) is str else json.encode(value) for value in values]
    if field.kind != GEO:
        return strings
    coordinates = []
    for text in strings:
        work.spend(UNITS_PER_PLACE)
        coordinates += _place(text)
    return coordinates


def _decoded(kind: str, text: bytes, work: Work) -> object:
    work.spend(UNITS_PER_MATCH)
    decode = _DECODERS[kind]
    if len(text) <= NUMBERS_PIECE_BYTES or kind not in (NUMERIC, VECTOR) or not text.startswith(b"["):
        return decode(text)
    numbers: list[object] = []
    end = 0
    while end != -1:
        work.spend(UNITS_PER_NUMBERS_PIECE)
        start = end + 1
        # Without another comma this is -1, which is where the closing bracket is.
        end = text.find(b",", start + NUMBERS_PIECE_BYTES)
        numbers += cast("list[object]", decode(b"[%b]" % text[start:end]))
    return numbers


def _vectors(form: VectorFormat, matches: list[object]) -> list[bytes]:
    """Pack matches that are either the numbers of one vector, or one vector each."""
    if matches and type(matches[0]) is float:
        matches = [matches]
    if float in map(type, matches):
        raise ValueError("a number among vectors")
    return [vectors.from_numbers(form, numbers) for numbers in each(cast("list[list[float]]", matches))]


def _number(text: bytes) -> float:
    number = number_in(text)
    if number is None:
        raise ValueError("not a number")
    return number


def _place(text: bytes) -> list[float]:
    longitude, latitude = map(_number, text[: 3 * NUMBER_BYTES_MAX].replace(b",", b" ", 1).split())
    if not is_place(longitude, latitude):
        raise ValueError("not a place")
    return [longitude, latitude]
