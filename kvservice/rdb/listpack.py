"""Listpacks and intsets: how Redis packs the elements of a small collection into one string.

Listpack format: total size (4 bytes) and element count (2 bytes; 65,535 means unknown), little endian, then the
elements, then 0xFF. Each element ends with its own size in 7-bit groups (the backlen), so it can be read backwards.
Intset format: the width of a number (4 bytes) and the count (4 bytes), then the sorted numbers, little endian.
Guarantees: for any input, a reader returns the elements or raises BadPayload. That includes damage that Redis would
notice only on access, such as a wrong backlen. The same elements produce the same bytes as in Redis.
Reference: redis/src/listpack.c and intset.c.
"""

from __future__ import annotations

from collections.abc import Sequence
from itertools import pairwise
from struct import Struct
from typing import Final

from kvservice.rdb import compiled
from kvservice.rdb.strings import BadPayload

INTSET_HEADER: Final = Struct("<II")
NUMBERS: Final = {2: "h", 4: "i", 8: "q"}
"""The struct format of an intset's numbers, by width."""

NO_LIMIT: Final = 1 << 32


def listpack_of(texts: list[bytes]) -> bytes:
    """Return the listpack of some elements."""
    return compiled.listpack_from(texts, 0, NO_LIMIT, NO_LIMIT)[0]


def texts_of_listpack(packed: bytes) -> list[bytes]:
    """Return the elements of a listpack. Raise BadPayload."""
    try:
        return compiled.texts_of_listpack(packed)
    except ValueError:
        raise BadPayload from None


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
