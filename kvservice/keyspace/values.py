"""Values of the keyspace, and what they cost in memory.

A string has no wrapper object. Its Python type is its encoding: ``int`` is Redis's int, ``bytes`` is embstr or raw by
length, ``bytearray`` is raw: a string that was changed in place (APPEND, SETRANGE, SETBIT), which stays raw. A
``PagedString`` stands for a long ``bytearray``, and is counted like one.

Guarantees: ``cost_of`` follows CPython's allocator (16-byte steps), so that the sums agree with the process's growth.
Leaves to the caller: never storing a ``bytes`` that spells a canonical 64-bit integer where Redis would store an int.
"""

from __future__ import annotations

from typing import Final, TypeAlias

from kvservice.keyspace.paged_string import PagedString
from kvservice.structures import COLLECTIONS, Collection, Document

StringValue: TypeAlias = bytes | bytearray | int | PagedString
Value: TypeAlias = StringValue | Collection | Document

STRING_TYPES: Final = (bytes, int, bytearray, PagedString)
FREED_IN_PARTS: Final = COLLECTIONS | {PagedString}
"""The classes that have the method ``free``, for lazy free."""
STRING_BYTES_MAX: Final = 512 * 1024 * 1024
"""A string never grows beyond this, on any node, whatever its configuration says: Redis's proto-max-bulk-len."""

INT64_MIN: Final = -(1 << 63)
INT64_MAX: Final = (1 << 63) - 1

INT_TEXT_BYTES_MAX: Final = 20
"""A longer text spells no 64-bit integer."""

EXPIRY_BYTES: Final = 16
"""The cost of an expiry time: its entry in the slot's table. The rest of that table is measured (keyspace/memory)."""


def key_cost(key: bytes) -> int:
    """Return the bytes that CPython allocates for ``key``. Hot paths inline this formula."""
    return (len(key) + 48) & -16


def cost_of(value: Value) -> int:
    """Return the bytes that CPython allocates for ``value``."""
    value_class = type(value)
    if value_class is bytes:
        return (len(value) + 48) & -16  # type: ignore[arg-type]
    if value_class is int:
        return 32
    if value_class is bytearray:
        return 64 + ((len(value) + 16) & -16)  # type: ignore[arg-type]
    return value.cost  # type: ignore[union-attr]


def compact(text: bytes) -> bytes | int:
    """Return a client's string as it is stored: as an int if it is a canonical 64-bit integer."""
    size = len(text)
    if size > INT_TEXT_BYTES_MAX or size == 0:
        return text
    first = text[0]
    if first > 57 or (first < 48 and first != 45):
        return text
    digits = text[1:] if first == 45 else text
    if not digits.isdigit() or (digits[0] == 48 and size > 1):
        return text
    number = int(text)
    return number if INT64_MIN <= number <= INT64_MAX else text


def text_of(value: Value) -> bytes:
    """Return the bytes of a string, as GET answers them."""
    if type(value) is bytes:
        return value
    if type(value) is int:
        return b"%d" % value
    return bytes(value)  # type: ignore[arg-type]  # a string
