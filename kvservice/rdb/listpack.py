"""Listpacks and intsets: how Redis packs the elements of a small collection into one string.

Listpack format: total size (4 bytes) and element count (2 bytes; 65,535 means unknown), little endian, then the
elements, then 0xFF. Each element ends with its own size in 7-bit groups (the backlen), so it can be read backwards.
Intset format: the width of a number (4 bytes) and the count (4 bytes), then the sorted numbers, little endian.
Guarantees: for any input, a reader returns the elements or raises BadPayload. That includes damage that Redis would
notice only on access, such as a wrong backlen. The same elements produce the same bytes as in Redis.
Reference: redis/src/listpack.c and intset.c.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from itertools import pairwise
from struct import Struct
from typing import Any, Final

from kvservice.keyspace.values import compact
from kvservice.rdb.strings import BadPayload
from persistence.compiled import load

HEADER: Final = Struct("<IH")
END: Final = 0xFF
COUNT_MAX: Final = 0xFFFF
"""In the header, this count means "this many or more"."""

INT13, TEXT12, TEXT32 = 0xC0, 0xE0, 0xF0
SHORT_TEXT: Final = 0x80
INTEGERS: Final = {0xF1: 2, 0xF2: 3, 0xF3: 4, 0xF4: 8}
"""The width of the integer that follows each of these encoding bytes."""

INTSET_HEADER: Final = Struct("<II")
NUMBERS: Final = {2: "h", 4: "i", 8: "q"}
"""The struct format of an intset's numbers, by width."""

NO_LIMIT: Final = 1 << 32
ELEMENT_OVERHEAD: Final = 8
"""The overhead per element that Redis assumes when it checks whether a list node is full."""


def listpack_of(texts: list[bytes]) -> bytes:
    """Return the listpack of some elements."""
    return listpack_from(texts, 0, NO_LIMIT, NO_LIMIT)[0]


def listpack_from_in_python(texts: list[bytes], first: int, bytes_max: int, count_max: int) -> tuple[bytes, int]:
    """Return a listpack of as many elements as Redis puts in a node of a list, and where the next one begins."""
    entries: list[bytes] = []
    size = HEADER.size + 1
    for position in range(first, len(texts)):
        text = texts[position]
        if entries and (size + len(text) + ELEMENT_OVERHEAD > bytes_max or len(entries) >= count_max):
            break
        entry = _entry(text)
        entries.append(entry)
        size += len(entry)
    header = HEADER.pack(size, min(len(entries), COUNT_MAX))
    return b"".join((header, *entries, b"\xff")), first + len(entries)


def _entry(text: bytes) -> bytes:
    number = compact(text)
    entry = _integer(number) if type(number) is int else _text(text)
    return entry + _backlen(len(entry))


def _integer(number: int) -> bytes:
    if 0 <= number < 1 << 7:
        return bytes((number,))
    if -(1 << 12) <= number < 1 << 12:
        return bytes((INT13 | number >> 8 & 0x1F, number & 0xFF))
    marker, width = next(
        (marker, width)
        for marker, width in INTEGERS.items()
        if -(1 << (8 * width - 1)) <= number < 1 << (8 * width - 1)
    )
    return bytes((marker,)) + number.to_bytes(width, "little", signed=True)


def _text(text: bytes) -> bytes:
    size = len(text)
    if size < 1 << 6:
        return bytes((SHORT_TEXT | size,)) + text
    if size < 1 << 12:
        return bytes((TEXT12 | size >> 8, size & 0xFF)) + text
    return bytes((TEXT32,)) + size.to_bytes(4, "little") + text


def _backlen(size: int) -> bytes:
    if size < 1 << 7:
        return bytes((size,))
    groups = [size & 0x7F | 0x80]
    # Redis uses one more group for the largest size that would fit into two, three or four groups.
    while size >= (1 << 7 * len(groups)) - (len(groups) > 1):
        groups.append(size >> 7 * len(groups) & 0x7F | 0x80)
    groups[-1] &= 0x7F
    return bytes(reversed(groups))


def texts_of_listpack(packed: bytes) -> list[bytes]:
    """Return the elements of a listpack. Raise BadPayload."""
    try:
        return _texts_of_listpack(packed)
    except ValueError:
        raise BadPayload from None


def texts_of_listpack_in_python(packed: bytes) -> list[bytes]:
    """Return the elements of a listpack. Raise BadPayload."""
    end = len(packed) - 1
    if end < HEADER.size or packed[end] != END:
        raise BadPayload
    size, count = HEADER.unpack_from(packed)
    texts: list[bytes] = []
    at = HEADER.size
    while at < end:
        text, width = _text_at(packed, at)
        backlen = _backlen(width)
        at += width + len(backlen)
        if at > end or packed[at - len(backlen) : at] != backlen:
            raise BadPayload
        texts.append(text)
    if size != len(packed) or count not in (len(texts), COUNT_MAX):
        raise BadPayload
    return texts


def _text_at(packed: bytes, at: int) -> tuple[bytes, int]:
    """Return an element, possibly truncated, and its size including its header."""
    first = packed[at]
    if first < SHORT_TEXT:
        return b"%d" % first, 1
    if first < INT13:
        head, size = 1, first & 0x3F
    elif first < TEXT12:
        number = (first & 0x1F) << 8 | packed[at + 1]
        return b"%d" % (number - (number >> 12 << 13)), 2
    elif first < TEXT32:
        head, size = 2, (first & 0x0F) << 8 | packed[at + 1]
    elif first == TEXT32:
        head, size = 5, int.from_bytes(packed[at + 1 : at + 5], "little")
    elif first in INTEGERS:
        width = INTEGERS[first]
        return b"%d" % int.from_bytes(packed[at + 1 : at + 1 + width], "little", signed=True), 1 + width
    else:
        raise BadPayload
    return packed[at + head : at + head + size], head + size


def intset_of(numbers: Sequence[int]) -> bytes:
    """Return the intset of numbers that are in order."""
    width = next(
        width for width in NUMBERS if -(1 << (8 * width - 1)) <= numbers[0] and numbers[-1] < 1 << (8 * width - 1)
    )
    return INTSET_HEADER.pack(width, len(numbers)) + Struct(f"<{len(numbers)}{NUMBERS[width]}").pack(*numbers)


def numbers_of_intset(packed: bytes) -> list[int]:
    """Return the numbers of an intset, in order. Raise BadPayload."""
    if len(packed) < INTSET_HEADER.size:
        raise BadPayload
    width, count = INTSET_HEADER.unpack_from(packed)
    if width not in NUMBERS or len(packed) != INTSET_HEADER.size + width * count:
        raise BadPayload
    numbers = list(Struct(f"<{count}{NUMBERS[width]}").unpack_from(packed, INTSET_HEADER.size))
    if any(left >= right for left, right in pairwise(numbers)):
        raise BadPayload
    return numbers


_compiled: Final[Any] = load("kvservice.rdb.compiled")
_texts_of_listpack: Final[Callable[[bytes], list[bytes]]] = (
    _compiled.texts_of_listpack if _compiled else texts_of_listpack_in_python
)
listpack_from: Final[Callable[[list[bytes], int, int, int], tuple[bytes, int]]] = (
    _compiled.listpack_from if _compiled else listpack_from_in_python
)
