"""Reads ziplists, in which Redis before 7.0 packed the elements of small collections.

Format: total size (4 bytes), offset of the last element (4), element count (2; 65,535 means unknown), little endian,
then the elements, then 0xFF. Each element starts with the size of the previous one: one byte, or 254 and four bytes.
Guarantees: for any input, the elements or BadPayload.
Reference: redis/src/ziplist.c.
"""

from __future__ import annotations

from struct import Struct
from typing import Final

from kvservice.rdb.strings import BadPayload

HEADER: Final = Struct("<IIH")
END: Final = 0xFF
COUNT_MAX: Final = 0xFFFF
LONG_BEFORE: Final = 0xFE

TEXT14, TEXT32, INTEGER = 0x40, 0x80, 0xC0
INTEGERS: Final = {0xC0: 2, 0xD0: 4, 0xE0: 8, 0xF0: 3, 0xFE: 1}
"""The width of the integer that follows each of these encoding bytes."""
SMALL: Final = range(0xF1, 0xFE)
"""These encoding bytes are themselves the values 0 to 12."""


def texts_of_ziplist(packed: bytes) -> list[bytes]:
    """Return the elements of a ziplist. Raise BadPayload."""
    end = len(packed) - 1
    if end < HEADER.size or packed[end] != END:
        raise BadPayload
    size, tail, count = HEADER.unpack_from(packed)
    texts: list[bytes] = []
    at = last = HEADER.size
    while at < end:
        before, head = packed[at], 1
        if before >= LONG_BEFORE:
            before, head = int.from_bytes(packed[at + 1 : at + 5], "little"), 5
        if before != at - last or at + head >= end:
            raise BadPayload
        text, width = _text_at(packed, at + head)
        texts.append(text)
        last, at = at, at + head + width
    if at != end or size != len(packed) or tail != last or count not in (len(texts), COUNT_MAX):
        raise BadPayload
    return texts


def _text_at(packed: bytes, at: int) -> tuple[bytes, int]:
    """Return an element, possibly truncated, and its size including its header."""
    first = packed[at]
    if first < INTEGER:
        if first < TEXT14:
            head, size = 1, first
        elif first < TEXT32:
            head, size = 2, (first & 0x3F) << 8 | packed[at + 1]
        else:
            head, size = 5, int.from_bytes(packed[at + 1 : at + 5], "big")
        return packed[at + head : at + head + size], head + size
    if first in SMALL:
        return b"%d" % (first - SMALL.start), 1
    if first not in INTEGERS:
        raise BadPayload
    width = INTEGERS[first]
    return b"%d" % int.from_bytes(packed[at + 1 : at + 1 + width], "little", signed=True), 1 + width
