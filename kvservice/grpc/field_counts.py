"""Counts the parts of a request before it is decoded, because two bytes on the wire can become a hundred in memory.

Neither protobuf nor msgspec can stop decoding at a number of elements.

Every field of a message counts, also one that is unknown or set twice: the decoder allocates memory for those too. Each
byte of a packed list counts as an element.

Guarantees: no count is below the number of values that the decoder creates.
Reference: protobuf.dev, "Encoding".
"""

from __future__ import annotations

import re
from collections.abc import Callable
from typing import Any, Final, TypeAlias

from google.protobuf.descriptor import Descriptor

from persistence.compiled import load

Layout: TypeAlias = "dict[int, Layout | None]"
"""By field number, the layout of each nested message, and None for a list of numbers."""

VARINT, FIXED_64, WITH_LENGTH, GROUP_START, GROUP_END, FIXED_32 = range(6)
FIXED_BYTES: Final = {FIXED_64: 8, FIXED_32: 4}
_JSON_MARK: Final = re.compile(rb'\\.|[",]', re.DOTALL)


def layout_of(message: Descriptor) -> Layout:
    """Return the layout of a type of message that does not contain itself."""
    layout: Layout = {}
    for field in message.fields:
        if field.message_type is not None:
            layout[field.number] = layout_of(field.message_type)
        elif field.is_repeated and field.type not in (field.TYPE_BYTES, field.TYPE_STRING):
            layout[field.number] = None
    return layout


def _varint(message: memoryview, start: int) -> tuple[int, int]:
    number = 0
    for at in range(start, min(start + 10, len(message))):
        number |= (message[at] & 127) << 7 * (at - start)
        if message[at] < 128:
            return number % 2**64, at + 1
    raise ValueError("malformed number")


def count_fields_in_python(message: bytes | memoryview, layout: Layout, count_max: int) -> tuple[int, int]:
    """Return the number of fields, and the field number of the last outer one that was counted. Raise ValueError.

    Counting stops above ``count_max``.
    """
    content = memoryview(message)
    at = count = tag = groups = 0
    while at < len(content) and count <= count_max:
        tag, at = _varint(content, at)
        kind = tag & 7
        count += 1
        size = FIXED_BYTES.get(kind, 0)
        if kind == WITH_LENGTH:
            size, at = _varint(content, at)
        elif kind == VARINT:
            _, at = _varint(content, at)
        elif kind == GROUP_START:
            groups += 1
        elif kind == GROUP_END and groups:
            groups -= 1
        elif not size:
            raise ValueError("unknown wire type")
        if at + size > len(content):
            raise ValueError("truncated field")
        if kind == WITH_LENGTH and not groups and tag >> 3 in layout:
            inner = layout[tag >> 3]
            rest = count_max - count
            count += size if inner is None else count_fields_in_python(content[at : at + size], inner, rest)[0]
        at += size
    return count, tag >> 3


def count_json_values_in_python(text: bytearray) -> int:
    """Return one more than the number of commas outside strings."""
    count, is_in_string = 1, False
    for mark in _JSON_MARK.finditer(text):
        is_in_string ^= mark[0] == b'"'
        count += mark[0] == b"," and not is_in_string
    return count


_compiled: Final[Any] = load("kvservice.grpc.field_counts_compiled")
count_fields: Final[Callable[[bytes, Layout, int], tuple[int, int]]] = (
    _compiled.count_fields if _compiled else count_fields_in_python
)
count_json_values: Final[Callable[[bytearray], int]] = (
    _compiled.count_json_values if _compiled else count_json_values_in_python
)
