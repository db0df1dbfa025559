"""Lengths and strings of the RDB format, of which every payload of DUMP is made.

Format of a string: an integer of 1, 2 or 4 bytes (little endian), LZF-compressed bytes, or a length and bytes. A length
has 6, 14, 32 or 64 bits, big endian; the upper two bits of its first byte say which.
Guarantees: whoever reads gets what was written or BadPayload, whatever the bytes; no length is believed beyond what the
bytes can hold. Numbers and short strings are written as Redis writes them, and with the compiled LZF all are.
Reference: Redis RDB format, "Length encoding" and "String encoding".
"""

from __future__ import annotations

from collections.abc import Callable
from math import isnan
from struct import Struct
from typing import Any, Final, TypeVar

from kvservice.keyspace.values import compact
from kvservice.rdb.lzf import compress, expanded
from persistence.compiled import load

COMPRESSED_BYTES_MIN: Final = 21
"""Redis does not try to compress shorter strings."""

ENCODED: Final = 0xC0
INT8, INT16, INT32, LZF = range(ENCODED, ENCODED + 4)
LENGTH_32: Final = 0x80
LENGTH_64: Final = 0x81
INTEGERS: Final = {INT8: Struct("<b"), INT16: Struct("<h"), INT32: Struct("<i")}
SCORE: Final = Struct("<d")

Scored = tuple[bytes, float]
Found = TypeVar("Found")


class BadPayload(ValueError):  # noqa: N818 - becomes RequestError where the command is known
    """The bytes are nothing that the RDB format has in their place."""


class CutShort(BadPayload):
    """The bytes end too early."""

    def __init__(self, needed_bytes: int) -> None:
        super().__init__()
        self.needed_bytes = needed_bytes
        """How many there have to be at least."""


def encoded_string(text: bytes) -> bytes:
    """Return a string as the RDB format has it."""
    number = compact(text)
    if type(number) is int:
        for code, form in INTEGERS.items():
            if -(1 << (8 * form.size - 1)) <= number < 1 << (8 * form.size - 1):
                return bytes((code,)) + form.pack(number)
    return encoded_bytes(text)


def encoded_bytes(text: bytes) -> bytes:
    """Return a string that is not to be written as an integer."""
    if len(text) >= COMPRESSED_BYTES_MIN:
        packed = compress(text)
        if packed:
            return bytes((LZF,)) + encoded_length(len(packed)) + encoded_length(len(text)) + packed
    return encoded_length(len(text)) + text


def encoded_strings_in_python(texts: list[bytes]) -> bytes:
    """Return strings behind each other."""
    return b"".join(map(encoded_string, texts))


def encoded_scored_in_python(pairs: list[Scored]) -> bytes:
    """Return strings with a score behind each."""
    return b"".join([encoded_string(member) + SCORE.pack(score) for member, score in pairs])


def encoded_length(size: int) -> bytes:
    """Return a length, or a number of elements."""
    if size < 1 << 6:
        return bytes((size,))
    if size < 1 << 14:
        return bytes((0x40 | size >> 8, size & 0xFF))
    if size < 1 << 32:
        return bytes((LENGTH_32,)) + size.to_bytes(4, "big")
    return bytes((LENGTH_64,)) + size.to_bytes(8, "big")


def string_at(body: bytes, position: int) -> tuple[bytes, int]:
    """Return the string at a position, and where it ends. Raise BadPayload."""
    first = byte_at(body, position)
    form = INTEGERS.get(first)
    if form is not None:
        end = position + 1 + form.size
        if end > len(body):
            raise CutShort(end)
        return b"%d" % int(form.unpack_from(body, position + 1)[0]), end
    if first == LZF:
        packed_size, position = length_at(body, position + 1)
        size, position = length_at(body, position)
        packed = bytes_at(body, position, packed_size)
        try:
            return expanded(packed, size), position + packed_size
        except ValueError:
            raise BadPayload from None
    size, position = length_at(body, position)
    return bytes_at(body, position, size), position + size


def strings_at(body: bytes, position: int, count: int) -> tuple[list[bytes], int]:
    """Return so many strings from a position on, and where they end. Raise BadPayload."""
    return _read(_strings_at, body, position, count)


def scored_at(body: bytes, position: int, count: int) -> tuple[list[Scored], int]:
    """Return so many strings, each with the score behind it, and where they end. Raise BadPayload."""
    return _read(_scored_at, body, position, count)


def _read(twin: Callable[[bytes, int, int], Found], body: bytes, position: int, count: int) -> Found:
    if count > len(body) - position:
        raise BadPayload  # each takes a byte at least
    try:
        return twin(body, position, count)
    except ValueError:
        raise BadPayload from None


def strings_at_in_python(body: bytes, position: int, count: int) -> tuple[list[bytes], int]:
    """Return so many strings from a position on, and where they end. Raise BadPayload."""
    texts: list[bytes] = []
    for _ in range(count):
        text, position = string_at(body, position)
        texts.append(text)
    return texts, position


def scored_at_in_python(body: bytes, position: int, count: int) -> tuple[list[Scored], int]:
    """Return so many strings, each with the score behind it, and where they end. Raise BadPayload."""
    pairs: list[Scored] = []
    for _ in range(count):
        member, position = string_at(body, position)
        score = float(SCORE.unpack(bytes_at(body, position, SCORE.size))[0])
        if isnan(score):
            raise BadPayload
        pairs.append((member, score))
        position += SCORE.size
    return pairs, position


def length_at(body: bytes, position: int) -> tuple[int, int]:
    """Return the length at a position, and where it ends. Raise BadPayload."""
    first = byte_at(body, position)
    position += 1
    if first < 0x40:
        return first, position
    if first < LENGTH_32:
        return (first & 0x3F) << 8 | byte_at(body, position), position + 1
    width = {LENGTH_32: 4, LENGTH_64: 8}.get(first)
    if width is None:
        raise BadPayload
    return int.from_bytes(bytes_at(body, position, width), "big"), position + width


def byte_at(body: bytes, position: int) -> int:
    """Return the byte at a position. Raise BadPayload."""
    if position >= len(body):
        raise CutShort(position + 1)
    return body[position]


def bytes_at(body: bytes, position: int, size: int) -> bytes:
    """Return so many bytes from a position on. Raise BadPayload."""
    if position + size > len(body):
        raise CutShort(position + size)
    return body[position : position + size]


_compiled: Final[Any] = load("kvservice.rdb.compiled")
_strings_at: Final[Callable[[bytes, int, int], tuple[list[bytes], int]]] = (
    _compiled.strings_at if _compiled else strings_at_in_python
)
_scored_at: Final[Callable[[bytes, int, int], tuple[list[Scored], int]]] = (
    _compiled.scored_at if _compiled else scored_at_in_python
)
encoded_strings: Final[Callable[[list[bytes]], bytes]] = (
    _compiled.encoded_strings if _compiled else encoded_strings_in_python
)
encoded_scored: Final[Callable[[list[Scored]], bytes]] = (
    _compiled.encoded_scored if _compiled else encoded_scored_in_python
)
