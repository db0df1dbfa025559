"""Parses scores and score bounds as Redis does, which uses C's strtod.

Guarantees: the error texts of Redis 7.2. A score is never NaN. A score that overflows, or underflows to zero, is
refused; a bound may do either.
Leaves to the caller: printing (protocol/encoding, ``format_double``).
Reference: the Redis command pages of ZADD and ZRANGE.
"""

from __future__ import annotations

from math import isinf
from typing import Final

from kvservice.commands.base.arguments import NOT_A_FLOAT
from kvservice.commands.base.strtod import BLANKS, strtod
from kvservice.errors import RequestError

NOT_A_BOUND: Final = "min or max is not a float"
NOT_A_NUMBER: Final = "resulting score is not a number (NaN)"

_PLAIN: Final = b"0123456789.-+eE"
_SHORT_BYTES: Final = 20
"""A number with fewer digits than this cannot overflow."""


def score_of(text: bytes, message: str = NOT_A_FLOAT) -> float:
    """Parse a score. Hot path. Raise RequestError."""
    if text.isdigit() and len(text) < _SHORT_BYTES:
        return float(text)
    try:
        score = float(text)
    except ValueError:
        score = 0.0
    # Whatever Python accepts and Redis does not contains other characters: blanks, underscores, nan.
    if score and score - score == 0 and not text.translate(None, _PLAIN):
        return score
    number = strtod(text)
    if number is None or (number.is_out_of_range and (isinf(number.value) or not number.value)):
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
    number = strtod(text.lstrip(BLANKS))
    if number is None:
        raise RequestError(NOT_A_BOUND)
    return number.value, is_open
