"""Parses scores and score bounds as Redis does, which uses C's strtod.

Guarantees: the error texts of Redis 7.2. A score is never NaN. A score that overflows, or underflows to zero, is
refused; a bound may do either.
Leaves to the caller: printing (protocol/encoding, ``format_double``).
Reference: C11 7.22.1.3; the Redis command pages of ZADD and ZRANGE.
"""

from __future__ import annotations

import re
from math import inf, isinf
from typing import Final, NamedTuple

from kvservice.commands.base.arguments import NOT_A_FLOAT
from kvservice.errors import RequestError

NOT_A_BOUND: Final = "min or max is not a float"
NOT_A_NUMBER: Final = "resulting score is not a number (NaN)"

_PLAIN: Final = b"0123456789.-+eE"
_INFINITY: Final = re.compile(rb"[+-]?inf(?:inity)?", re.IGNORECASE)
_DECIMAL: Final = re.compile(rb"[+-]?([0-9]+\.?[0-9]*|\.[0-9]+)(?:e[+-]?[0-9]+)?", re.IGNORECASE)
_HEXADECIMAL: Final = re.compile(rb"[+-]?0x([0-9a-f]+\.?[0-9a-f]*|\.[0-9a-f]+)(?:p[+-]?[0-9]+)?", re.IGNORECASE)
_SHORT_BYTES: Final = 20
"""A number with fewer digits than this cannot overflow."""
_BLANKS: Final = b" \t\n\v\f\r"


class _Number(NamedTuple):
    value: float
    is_exact: bool
    """False if the number overflowed, or underflowed to zero."""


def score_of(text: bytes, message: str = NOT_A_FLOAT) -> float:
    """Parse a score; hot. Raise RequestError."""
    if text.isdigit() and len(text) < _SHORT_BYTES:
        return float(text)
    try:
        score = float(text)
    except ValueError:
        score = 0.0
    # Whatever Python accepts and Redis does not contains other characters: blanks, underscores, nan.
    if score and score - score == 0 and not text.translate(None, _PLAIN):
        return score
    number = _number(text)
    if number is None or not number.is_exact:
        raise RequestError(message)
    return number.value


def bound_of(text: bytes) -> tuple[float, bool]:
    """Parse a score bound; return it and whether it is exclusive. Raise RequestError."""
    text = text.partition(b"\0")[0]
    is_open = text.startswith(b"(")
    if is_open:
        text = text[1:]
    if not text:
        return 0.0, is_open
    number = _number(text.lstrip(_BLANKS))
    if number is None:
        raise RequestError(NOT_A_BOUND)
    return number.value, is_open


def _number(text: bytes) -> _Number | None:
    """Parse a number, or return None."""
    if _INFINITY.fullmatch(text):
        return _Number(float(text), is_exact=True)
    if match := _DECIMAL.fullmatch(text):
        value = float(text)
    elif match := _HEXADECIMAL.fullmatch(text):
        value = _hexadecimal(text)
    else:
        return None
    return _Number(value, is_exact=not isinf(value) and (value != 0 or not match[1].strip(b"0.")))


def _hexadecimal(text: bytes) -> float:
    try:
        return float.fromhex(text.decode())
    except OverflowError:
        return -inf if text.startswith(b"-") else inf
