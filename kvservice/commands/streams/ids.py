"""Parses and formats the ids of stream entries.

An id is stored as one integer (kvservice/structures/streams). Its text is ``milliseconds-sequence``; some commands
allow the sequence to be left out.

Guarantees: accepts the same ids as Redis 7.2, and gives the same errors.
Reference: redis/src/t_stream.c, streamGenericParseIDOrReply and streamParseIntervalIDOrReply.
"""

from __future__ import annotations

import re
from typing import Final

from kvservice.errors import RequestError
from kvservice.structures.entries import parsed_id, parsed_part
from kvservice.structures.entries import shown as shown
from kvservice.structures.streams import ID_MAX, SEQUENCE_MAX

BAD_ID: Final = "Invalid stream ID specified as stream command argument"
BAD_FIRST: Final = "invalid start ID for the interval"
BAD_LAST: Final = "invalid end ID for the interval"

ID_TEXT_BYTES_MAX: Final = 127
_DIGITS: Final = re.compile(rb"\s*[-+]?([0-9]+)")


def id_of(text: bytes, missing_sequence: int = 0) -> int:
    """Parse an id; ``missing_sequence`` is used if it has no sequence. Raise RequestError."""
    if len(text) > ID_TEXT_BYTES_MAX or (entry_id := parsed_id(text, missing_sequence)) is None:
        raise RequestError(BAD_ID)
    return entry_id


def number_of(text: bytes) -> int:
    """Parse one part of an id. Raise RequestError."""
    if len(text) > ID_TEXT_BYTES_MAX and (found := _DIGITS.fullmatch(text)):
        int(found[1])  # This fails for thousands of digits, as it does on the members of a release.
    if (number := parsed_part(text)) is None:
        raise RequestError(BAD_ID)
    return number


def first_of(text: bytes) -> int:
    """Return the lowest id of a range that begins with ``-``, an id, or ``(`` and an id. Raise RequestError."""
    if text == b"-":
        return 0
    if text[:1] != b"(" or len(text) == 1:
        return ID_MAX if text == b"+" else id_of(text)
    first = id_of(text[1:]) + 1
    if first > ID_MAX:
        raise RequestError(BAD_FIRST)
    return first


def last_of(text: bytes) -> int:
    """Return the highest id of a range that ends with ``+``, an id, or ``(`` and an id. Raise RequestError."""
    if text == b"+":
        return ID_MAX
    if text[:1] != b"(" or len(text) == 1:
        return 0 if text == b"-" else id_of(text, SEQUENCE_MAX)
    last = id_of(text[1:], SEQUENCE_MAX) - 1
    if last < 0:
        raise RequestError(BAD_LAST)
    return last
