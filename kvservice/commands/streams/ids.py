"""Parses and formats the ids of stream entries, and formats entries as replies.

An id is stored as one integer (kvservice/structures/streams). Its text is ``milliseconds-sequence``; some commands
allow the sequence to be left out.

Guarantees: accepts the same ids as Redis 7.2, and gives the same errors.
Reference: redis/src/t_stream.c, streamGenericParseIDOrReply and streamParseIntervalIDOrReply.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from typing import Final, cast

from kvservice.errors import RequestError
from kvservice.protocol.reply import Reply
from kvservice.structures.streams import ID_MAX, SEQUENCE_BITS, SEQUENCE_MAX

BAD_ID: Final = "Invalid stream ID specified as stream command argument"
BAD_FIRST: Final = "invalid start ID for the interval"
BAD_LAST: Final = "invalid end ID for the interval"

DIGITS_MAX: Final = 19
"""A number with at most this many digits is always below 2^64."""
ID_TEXT_BYTES_MAX: Final = 127
_NUMBER: Final = re.compile(rb"[ \t-\r]*([-+]?)([0-9]+)")


def id_of(text: bytes, missing_sequence: int = 0) -> int:
    """Parse an id; ``missing_sequence`` is used if it has no sequence. Raise RequestError."""
    if text.isdigit() and len(text) <= DIGITS_MAX:
        return int(text) << SEQUENCE_BITS | missing_sequence
    if len(text) > ID_TEXT_BYTES_MAX:
        raise RequestError(BAD_ID)
    # Redis reads a text up to its first zero byte.
    milliseconds, dash, sequence = text.partition(b"\0")[0].partition(b"-")
    return number_of(milliseconds) << SEQUENCE_BITS | (number_of(sequence) if dash else missing_sequence)


def number_of(text: bytes) -> int:
    """Parse one part of an id. Raise RequestError."""
    if text.isdigit() and len(text) <= DIGITS_MAX:
        return int(text)
    # Redis falls back to strtoull where its own parser fails, so accept what that accepts.
    found = _NUMBER.fullmatch(text)
    if found is None:
        raise RequestError(BAD_ID)
    sign, digits = found.groups()
    number = int(digits)
    is_negative = text[:1] == b"-" and digits[:1] != b"0" and number <= 1 << 63
    if number > SEQUENCE_MAX or is_negative:
        raise RequestError(BAD_ID)
    return -number & SEQUENCE_MAX if sign == b"-" else number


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


def shown(entry_id: int) -> bytes:
    """Return the text of an id."""
    return b"%d-%d" % (entry_id >> SEQUENCE_BITS, entry_id & SEQUENCE_MAX)


def entries_shown(entries: Iterable[tuple[int, list[bytes]]]) -> list[Reply]:
    """Return entries as a reply: each is its id and a list of its fields and values."""
    # ``shown`` is inlined, because there may be very many entries.
    return [[b"%d-%d" % (each >> SEQUENCE_BITS, each & SEQUENCE_MAX), cast("Reply", texts)] for each, texts in entries]
