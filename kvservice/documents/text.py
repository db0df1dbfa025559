"""Validates JSON text, brings it into the compact form that documents have, and lays it out for reading.

Guarantees: every limit is checked before the parser runs. No error quotes the parser, because replies to request ids
are replicated and its words depend on its version.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from itertools import accumulate
from math import isinf
from typing import Any, Final

import msgspec

from kvservice.documents import spelling
from kvservice.documents.limits import DEPTH_MAX, DIGITS_MAX, DOCUMENT_BYTES_MAX, VALUES_MAX, Budget
from kvservice.errors import RequestError
from kvservice.keyspace.pausing import paced, pause
from kvservice.structures import Document

PIECE_BYTES: Final = 32 * 1024
"""Checking this much text takes a millisecond at most."""

encode: Final = msgspec.json.Encoder().encode

_SIMPLIFIED: Final = bytes.maketrans(b"{}123456789", b"[]000000000")
_LONG_NUMBER: Final = b"0" * (DIGITS_MAX + 1)
_DEPTH_CHANGES: Final = bytes.maketrans(b"[]", b"\x01\xff")
_NOT_BRACKETS: Final = bytes(byte for byte in range(256) if byte not in b"[]")
_TOKENS: Final = re.compile(
    rb'(?P<open>\[(?!\])|\{(?!\}))|(?P<close>[\]}])|(?:"[^"]*"|\[\]|\{\}|[^\]},]+)(?P<name>:)?|,'
)


def _float_with_pause(text: str) -> float:
    pause()
    number = float(text)
    if isinf(number):
        raise ValueError("out of range")
    return number


_decode_short: Final = msgspec.json.Decoder().decode
_decode_long: Final = msgspec.json.Decoder(float_hook=_float_with_pause).decode


def decode(text: bytes) -> Any:
    """Parse text that is within the limits."""
    # msgspec needs 15 us for a float such as 5e-324, so a document of them would block the node for seconds.
    return _decode_short(text) if len(text) <= PIECE_BYTES else _decode_long(text)


def document_of(text: bytes) -> Document:
    """Return the document that a client's text spells. Raise RequestError. Hot path."""
    if spelling.DIFFERS:
        raise spelling.SpellingError
    check_limits(text)
    try:
        value = decode(text)
    except UnicodeDecodeError:
        raise RequestError("invalid JSON: the text is not UTF-8") from None
    except (msgspec.DecodeError, ValueError):
        raise RequestError("invalid JSON: a syntax error, or a number out of range") from None
    if len(text) > PIECE_BYTES:
        pause()
    compact = encode(value)
    if compact == text:
        return Document(text)
    check_size(len(compact))  # 1e15 has become longer.
    return Document(trimmed(compact))


def trimmed(encoded: bytes) -> bytes:
    """Copy a result of ``encode`` for storing, because msgspec leaves up to half as much again unused behind it."""
    return bytes(memoryview(encoded))


def check_size(size_bytes: int) -> None:
    """Raise RequestError if a document cannot be this long."""
    if size_bytes > DOCUMENT_BYTES_MAX:
        raise RequestError(f"a JSON document cannot be longer than {DOCUMENT_BYTES_MAX} bytes")


def check_limits(text: bytes) -> None:
    """Raise RequestError if a text, valid or not, is too long or deep, or has too many values or digits."""
    if len(text) <= PIECE_BYTES:
        simplified = text.translate(_SIMPLIFIED)
        if simplified.count(b"[") <= DEPTH_MAX and _LONG_NUMBER not in simplified:
            return
    check_size(len(text))
    depth, values, tail = 0, 1, b""
    for piece in _outlines(text):
        changes = memoryview(piece.translate(_DEPTH_CHANGES, _NOT_BRACKETS)).cast("b")
        depths = list(accumulate(changes, initial=depth))
        if max(depths) > DEPTH_MAX:
            raise RequestError(f"recursion limit exceeded: JSON cannot be nested more than {DEPTH_MAX} levels deep")
        # A value or name follows each comma, colon and opening bracket, unless the container is empty.
        values += piece.count(b",") + piece.count(b":") + piece.count(b"[") - (tail[-1:] + piece).count(b"[]")
        tail += piece
        if values - tail.endswith(b"[") > VALUES_MAX:
            raise RequestError(f"a JSON document cannot have more than {VALUES_MAX} values and names")
        if _LONG_NUMBER in tail:
            raise RequestError(f"a JSON number cannot have more than {DIGITS_MAX} digits")
        depth, tail = depths[-1], tail[-DIGITS_MAX:]


def _without_escapes(text: bytes) -> Iterator[bytes]:
    """Yield the text in pieces, with escaped quotes overwritten, so that each quote begins or ends a string."""
    is_escaped = False
    for start in paced(range(0, len(text), PIECE_BYTES)):
        piece = b"_" * is_escaped + text[start + is_escaped : start + PIECE_BYTES]
        if b"\\" in piece:
            piece = piece.replace(b"\\\\", b"__").replace(b'\\"', b"__")
        is_escaped = piece.endswith(b"\\")
        yield piece


def _outlines(text: bytes) -> Iterator[bytes]:
    """Yield the text in pieces, with s for a string, 0 for a digit, only square brackets, and no white space."""
    in_string = 0
    for piece in _without_escapes(text):
        parts = piece.split(b'"')
        outside = b"s".join(parts[in_string::2])
        in_string = (in_string + len(parts) - 1) % 2
        yield outside.translate(_SIMPLIFIED, b" \t\r\n") + b"s" * in_string


def laid_out(text: bytes, budget: Budget, indent: bytes = b"", newline: bytes = b"", space: bytes = b"") -> bytes:
    """Return compact text with the options of JSON.GET applied."""
    budget.build(len(text))
    result, depth = bytearray(), 0
    for token in _TOKENS.finditer(b"".join(_without_escapes(text))):
        kind, part = token.lastgroup, text[token.start() : token.end()]
        if kind == "name":
            budget.build(len(space))
            part += space
        elif kind is not None or part == b",":
            depth += (kind == "open") - (kind == "close")
            budget.build(len(newline) + len(indent) * depth)
            part = newline + indent * depth + part if kind == "close" else part + newline + indent * depth
        result += part
    return bytes(result)
