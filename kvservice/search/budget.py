"""Bounds the memory of the results that one query holds, and pauses while they are made or freed."""

from __future__ import annotations

from collections.abc import Collection
from typing import Final

from kvservice.keyspace.pausing import PIECE, each_of
from kvservice.search.expressions import Matches, Property
from kvservice.search.matches import TooManyResultsError
from kvservice.search.work import Work

RESULT_BYTES: Final = 700
FIELD_BYTES: Final = 150
"""These two are the memory of the objects of a reply, in both its forms."""
OBJECT_BYTES_MAX: Final = 100 << 20
"""Freeing more of these objects would block the node. This is about 100,000 results."""
TEXT_BYTES_PER_UNIT: Final = 4096


def text_bytes_in(value: Property) -> int:
    """Return the length of the texts of one property."""
    if isinstance(value, Matches):
        return len(value.text) + text_bytes_in(value.first)
    return len(value) if isinstance(value, bytes) else 0


def text_bytes_of(values: Collection[Property]) -> int:
    """Return the length of the texts among some values, which may be all fields of a large hash."""
    paced = values if len(values) <= PIECE else each_of(values)
    return sum(map(text_bytes_in, paced))


class ResultBudget:
    """The results that are held now. ``bytes_max`` is for their objects and texts together."""

    def __init__(self, bytes_max: int, work: Work) -> None:
        self.bytes_max, self._work = bytes_max, work
        self._object_bytes = self._text_bytes = 0

    def check_room(self, fields: int, text_bytes: int) -> None:
        """Raise RequestError unless some more fields would fit."""
        object_bytes = self._object_bytes + fields * FIELD_BYTES
        if object_bytes > OBJECT_BYTES_MAX or object_bytes + self._text_bytes + text_bytes > self.bytes_max:
            raise TooManyResultsError

    def add_fields(self, fields: int, text_bytes: int) -> None:
        """Count some fields of a result. Raise RequestError."""
        self.check_room(fields, text_bytes)
        self._object_bytes += fields * FIELD_BYTES
        self._text_bytes += text_bytes
        self._work.hold(self._object_bytes + self._text_bytes)
        self._work.spend(1 + fields + text_bytes // TEXT_BYTES_PER_UNIT)

    def add_result(self, fields: int, text_bytes: int) -> int:
        """Count a result, and return its memory. Raise RequestError."""
        self._object_bytes += RESULT_BYTES
        self.add_fields(fields, text_bytes)
        return RESULT_BYTES + fields * FIELD_BYTES + text_bytes

    def add_keys(self, keys: Collection[bytes]) -> None:
        """Count a result for each of a few keys, so far without fields. Raise RequestError."""
        self._object_bytes += RESULT_BYTES * len(keys)
        self._work.spend(len(keys))
        self.add_fields(0, sum(map(len, keys)))

    def remove_result(self, fields: int, text_bytes: int) -> None:
        """Undo ``add_result``."""
        self._object_bytes -= RESULT_BYTES + fields * FIELD_BYTES
        self._text_bytes -= text_bytes
        assert min(self._object_bytes, self._text_bytes) >= 0
        self._work.spend(1 + fields)
