"""Validates JSON text, brings it into the compact form that documents have, and lays it out for reading.

Guarantees: every limit is checked before the parser runs. No error quotes the parser, because replies to request ids
are replicated and its words depend on its version.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from itertools import accumulate, pairwise
from math import isinf
from typing import Final, NamedTuple

import msgspec

from kvservice.documents import spelling
from kvservice.documents.limits import DEPTH_MAX, DIGITS_MAX, DOCUMENT_BYTES_MAX, VALUES_MAX, Budget
from kvservice.errors import RequestError
from kvservice.keyspace.pausing import paced, pause, pieces
from kvservice.structures import Document

PIECE_BYTES: Final = 32 * 1024
"""Parsing this much text usually takes under a millisecond.
``texts_at`` counts less work for a document up to this size, so changing it needs a new feature level."""

encode: Final = msgspec.json.Encoder().encode
decode: Final = msgspec.json.Decoder().decode
"""It cannot pause, and needs 15 us for a float such as 5e-324. Give it no long container."""

_SIMPLIFIED: Final = bytes.maketrans(b"{}123456789", b"[]000000000")
_LONG_NUMBER: Final = b"0" * (DIGITS_MAX + 1)
_DEPTH_CHANGES: Final = bytes.maketrans(b"[]", b"\x01\xff")
_NOT_BRACKETS: Final = bytes(byte for byte in range(256) if byte not in b"[]")
_PUNCTUATION: Final = re.compile(rb"[\[\]{},]")
_TOKENS: Final = re.compile(
    rb'(?P<open>\[(?!\])|\{(?!\}))|(?P<close>[\]}])|(?:"[^"]*"|\[\]|\{\}|[^\]},]+)(?P<name>:)?|,'
)


class _Container(NamedTuple):
    """Where an array or object can be cut into runs of children. A run is short, or has only one child."""

    cuts: list[int]
    """The offsets of its opening bracket, of some of its commas, and of its closing bracket."""
    long_children: dict[int, _Container]
    """The long containers among its children, by the cut before each."""


def document_of(text: bytes) -> Document:
    """Return the document that a client's text spells. Raise RequestError. Hot path."""
    if spelling.DIFFERS:
        raise spelling.SpellingError
    check_limits(text)
    try:
        compact = encode(decode(text)) if len(text) <= PIECE_BYTES else _compact_in_pieces(text)
    except msgspec.DecodeError as error:
        raise RequestError(spelling.problem_of(error)) from None
    if compact == text:
        return Document(text)
    check_size(len(compact))  # 1e15 has become longer.
    return Document(trimmed(compact))


def _compact_in_pieces(text: bytes) -> bytes:
    """Return ``encode(decode(text))``, with pauses, and without holding all parsed values at once."""
    root = _first_container(text)
    if root is None:
        value = decode(text)
        pause()
        return encode(value)
    decode(_without(root, text, 0, len(text)))  # Only white space may be around it.
    return _compact_container(text, root)


def _first_container(text: bytes) -> _Container | None:
    stack: list[_Container] = []
    for at in _punctuation(text):
        mark = text[at]
        if mark in b"[{":
            stack.append(_Container([at], {}))
            continue
        if not stack:
            raise msgspec.DecodeError
        cuts = stack[-1].cuts
        if len(cuts) > 1 and at - cuts[-2] <= PIECE_BYTES:
            cuts[-1] = at
        else:
            cuts.append(at)
        if mark in b"]}":
            closed = stack.pop()
            if not stack:
                return closed
            if at - cuts[0] > PIECE_BYTES:
                # Of two without a comma between them, keep the first: the parser then fails before it reads either.
                stack[-1].long_children.setdefault(stack[-1].cuts[-1], closed)
    if stack:
        raise msgspec.DecodeError
    return None


def _finite_float(text: str) -> float:
    number = float(text)
    if isinf(number):
        raise msgspec.DecodeError
    return number


_decode_run: Final = msgspec.json.Decoder(float_hook=_finite_float).decode
"""Python reads the same floats as msgspec: the common ones more slowly, but the hardest ones ten times faster."""


def _compact_container(text: bytes, container: _Container) -> bytes:
    opening, closing = text[container.cuts[0]], text[container.cuts[-1]]
    # The runs of an array by offset, or the members of an object by name, because a name may be repeated.
    parts: dict[int | str, bytes] = {}
    for start, end in pairwise(container.cuts):
        child = container.long_children.get(start)
        inner = text[start + 1 : end] if child is None else _without(child, text, start + 1, end)
        run = _decode_run(b"%c%b%c" % (opening, inner, closing))
        if not run and len(container.cuts) > 2:
            raise msgspec.DecodeError  # a comma too many
        if child is not None:
            run[0 if type(run) is list else next(iter(run))] = msgspec.Raw(_compact_container(text, child))
        pause()
        if type(run) is list:
            parts[start] = encode(run)[1:-1]
        else:
            parts |= {name: encode({name: value})[1:-1] for name, value in run.items()}
    pause()
    runs = [b",".join(map(parts.pop, keys)) for keys in pieces(list(parts))]
    return b"%c%b%c" % (opening, b",".join(runs), closing)


def _without(container: _Container, text: bytes, start: int, end: int) -> bytes:
    """Return a part of the text, with an empty array in place of a container."""
    return text[start : container.cuts[0]] + b"[]" + text[container.cuts[-1] + 1 : end]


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


def _punctuation(text: bytes) -> Iterator[int]:
    """Yield the offsets of the brackets and commas that are outside strings."""
    in_string = 0
    for number, piece in enumerate(_without_escapes(text)):
        parts, strings = piece.split(b'"'), slice(1 - in_string, None, 2)
        parts[strings] = map(bytes, map(len, parts[strings]))
        in_string = (in_string + len(parts) - 1) % 2
        yield from [number * PIECE_BYTES + found.start() for found in _PUNCTUATION.finditer(b'"'.join(parts))]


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
