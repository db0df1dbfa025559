"""Lengths and strings of the RDB format, the building blocks of every DUMP payload.

A string is an integer of 1, 2 or 4 bytes (little endian), LZF-compressed bytes, or a length followed by bytes. A length
has 6, 14, 32 or 64 bits, big endian; the upper two bits of its first byte select the width.
Guarantees: for any input, a reader returns what was written or raises BadPayload, and never trusts a length that the
input cannot hold. Strings are written exactly as Redis does.
Reference: Redis RDB format, "Length encoding" and "String encoding".
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from struct import Struct
from typing import Final

from kvservice.keyspace.values import compact
from kvservice.rdb import compiled
from kvservice.rdb.lzf import as_literals, compress, expanded

COMPRESSED_BYTES_MIN: Final = 21
"""Redis does not try to compress shorter strings."""

ENCODED: Final = 0xC0
INT8, INT16, INT32, LZF = range(ENCODED, ENCODED + 4)
LENGTH_32: Final = 0x80
LENGTH_64: Final = 0x81
INTEGERS: Final = {INT8: Struct("<b"), INT16: Struct("<h"), INT32: Struct("<i")}

Scored = tuple[bytes, float]


class BadPayload(ValueError):  # noqa: N818 - becomes RequestError where the command is known
    """The bytes are not valid RDB."""


class CutShort(BadPayload):
    """The bytes end too early."""

    def __init__(self, needed_bytes: int) -> None:
        super().__init__()
        self.needed_bytes = needed_bytes
        """The minimum length that the input needs."""


def encoded_string(text: bytes) -> bytes:
    """Encode a string; as an integer if it is a small one."""
    number = compact(text)
    if type(number) is int:
        for code, layout in INTEGERS.items():
            if -(1 << (8 * layout.size - 1)) <= number < 1 << (8 * layout.size - 1):
                return bytes((code,)) + layout.pack(number)
    return encoded_bytes(text)


def encoded_bytes(text: bytes) -> bytes:
    """Encode a string without trying the integer encodings."""
    if len(text) >= COMPRESSED_BYTES_MIN:
        packed = compress(text)
        if packed:
            return bytes((LZF,)) + encoded_length(len(packed)) + encoded_length(len(text)) + packed
    return encoded_length(len(text)) + text


def encoded_in_pieces(pieces: Callable[[], Iterator[bytes]], length: int) -> Iterator[bytes]:
    """Yield the encoding of a long string. It is first compressed piece by piece, with a yield of b"" after each."""
    packed: list[bytes | None] = []
    for piece in pieces():
        packed.append(compress(piece))
        yield b""
    if not any(packed):
        yield encoded_length(length)
        yield from pieces()
        return
    tokens: list[bytes] = []
    for piece, shorter in zip(pieces(), packed, strict=True):
        tokens.append(shorter or as_literals(piece))
        yield b""
    yield bytes((LZF,)) + encoded_length(sum(map(len, tokens))) + encoded_length(length)
    yield from tokens


encoded_strings: Final = compiled.encoded_strings
encoded_scored: Final = compiled.encoded_scored


def encoded_length(size: int) -> bytes:
    """Encode a length or a count."""
    if size < 1 << 6:
        return size.to_bytes()
    if size < 1 << 14:
        return (0x4000 | size).to_bytes(2)
    if size < 1 << 32:
        return bytes((LENGTH_32,)) + size.to_bytes(4, "big")
    return bytes((LENGTH_64,)) + size.to_bytes(8, "big")


def string_at(body: bytes, position: int) -> tuple[bytes, int]:
    """Return the string at a position, and where it ends. Raise BadPayload."""
    first = byte_at(body, position)
    layout = INTEGERS.get(first)
    if layout is not None:
        end = position + 1 + layout.size
        if end > len(body):
            raise CutShort(end)
        return b"%d" % int(layout.unpack_from(body, position + 1)[0]), end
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
    """Read ``count`` strings; return them and their end position. Raise BadPayload."""
    return _read(compiled.strings_at, body, position, count)


def scored_at(body: bytes, position: int, count: int) -> tuple[list[Scored], int]:
    """Read ``count`` pairs of string and score; return them and their end position. Raise BadPayload."""
    return _read(compiled.scored_at, body, position, count)


def _read[Found](read: Callable[[bytes, int, int], Found], body: bytes, position: int, count: int) -> Found:
    if count > len(body) - position:
        raise BadPayload  # each takes a byte at least
    try:
        return read(body, position, count)
    except ValueError:
        raise BadPayload from None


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
    """Return ``size`` bytes from a position. Raise BadPayload."""
    if position + size > len(body):
        raise CutShort(position + size)
    return body[position : position + size]
