"""Listpacks and intsets: how Redis packs the elements of small collections into one string.

Format of a listpack: its bytes (4 bytes) and elements (2; 65,535 where there are more), little endian, then the
elements, then 0xFF. Behind each element stands how many bytes it has, in groups of 7 bits, so that it can be read
backwards.
Format of an intset: bytes of a number (4) and how many there are (4), then the numbers in order, little endian.
Guarantees: a reader returns the elements or raises BadPayload, whatever the bytes: also for what Redis would find only
when it comes upon it, such as a wrong size behind an element. The same elements give the same bytes as in Redis.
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
"""Stands for so many and more."""

INT13, TEXT12, TEXT32 = 0xC0, 0xE0, 0xF0
SHORT_TEXT: Final = 0x80
INTEGERS: Final = {0xF1: 2, 0xF2: 3, 0xF3: 4, 0xF4: 8}
"""Bytes of the integer behind each of these first bytes."""

INTSET_HEADER: Final = Struct("<II")
NUMBERS: Final = {2: "h", 4: "i", 8: "q"}
"""The format of a number in an intset, by its bytes."""

NO_LIMIT: Final = 1 << 32
ROOM_OF_ELEMENT: Final = 8
"""So much Redis expects an element to take besides its text."""


def listpack_of(texts: list[bytes]) -> bytes:
    """Return the listpack of some elements."""
    return listpack_from(texts, 0, NO_LIMIT, NO_LIMIT)[0]


def listpack_from_in_python(texts: list[bytes], first: int, bytes_max: int, count_max: int) -> tuple[bytes, int]:
    """Return a listpack of as many elements as Redis puts in a node of a list, and where the next one begins."""
    entries: list[bytes] = []
    size = HEADER.size + 1
    for position in range(first, len(texts)):
        text = texts[position]
        if entries and (size + len(text) + ROOM_OF_ELEMENT > bytes_max or len(entries) >= count_max):
            break
        entry = _entry(text)
        entries.append(entry)
        size += len(entry)
    header = HEADER.pack(size, min(len(entries), COUNT_MAX))
    return b"".join((header, *entries, b"\xff")), first + len(entries)


def _entry(text: bytes) -> bytes:
    number = compact(text)
    entry = _integer(number) if type(number) is int else _text(text)
    return entry + _size_behind(len(entry))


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


def _size_behind(size: int) -> bytes:
    if size < 1 << 7:
        return bytes((size,))
    groups = [size & 0x7F | 0x80]
    # Redis gives the largest size of two, three and four groups one group more.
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
        behind = _size_behind(width)
        at += width + len(behind)
        if at > end or packed[at - len(behind) : at] != behind:
            raise BadPayload
        texts.append(text)
    if size != len(packed) or count not in (len(texts), COUNT_MAX):
        raise BadPayload
    return texts


def _text_at(packed: bytes, at: int) -> tuple[bytes, int]:
    """Return an element, which may be cut off, and how many bytes it has with its head."""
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
