"""Reads a number as C's ``strtod`` does, which Redis uses for scores and for the weights of SORT.

Guarantees: decimal and hexadecimal numbers and infinity are read. NaN is not.
Leaves to the caller: leading blanks, zero bytes, and whether a number outside the range of a double is an error.
Reference: C11 7.22.1.3.
"""

from __future__ import annotations

import re
from math import inf, isinf
from typing import Final, NamedTuple

BLANKS: Final = b" \t\n\v\f\r"
"""What ``strtod`` skips before a number."""
SMALLEST_NORMAL: Final = 2.0**-1022

_INFINITY: Final = re.compile(rb"[+-]?inf(?:inity)?", re.IGNORECASE)
_DECIMAL: Final = re.compile(rb"[+-]?([0-9]+\.?[0-9]*|\.[0-9]+)(?:e[+-]?[0-9]+)?", re.IGNORECASE)
_HEXADECIMAL: Final = re.compile(rb"[+-]?0x([0-9a-f]+\.?[0-9a-f]*|\.[0-9a-f]+)(?:p[+-]?[0-9]+)?", re.IGNORECASE)


class Number(NamedTuple):
    """The result of ``strtod``."""

    value: float
    is_out_of_range: bool
    """Whether it overflowed to infinity, or underflowed to zero or a subnormal number."""


def strtod(text: bytes) -> Number | None:
    """Return the number that the whole text spells, or None."""
    if _INFINITY.fullmatch(text):
        return Number(float(text), is_out_of_range=False)
    if match := _DECIMAL.fullmatch(text):
        value = float(text)
    elif match := _HEXADECIMAL.fullmatch(text):
        value = _hexadecimal(text)
    else:
        return None
    has_underflowed = abs(value) < SMALLEST_NORMAL and bool(match[1].strip(b"0."))
    return Number(value, is_out_of_range=isinf(value) or has_underflowed)


def _hexadecimal(text: bytes) -> float:
    try:
        return float.fromhex(text.decode())
    except OverflowError:
        return -inf if text.startswith(b"-") else inf
