"""The weights of SORT: numbers parsed as C's ``strtod`` parses them.

Guarantees: leading spaces are skipped, hexadecimal numbers and infinity are read, and a number ends at a zero byte;
what is too large or too small for a double is refused.
Reference: C11 7.22.1.3.
"""

from __future__ import annotations

import re
from contextlib import suppress
from math import inf, isinf
from typing import Final

from kvservice.errors import RequestError

NOT_NUMBERS: Final = "One or more scores can't be converted into double"
SMALLEST_NORMAL: Final = 2.0**-1022
PLAIN_BYTES_MAX: Final = 300
"""A number of up to this many digits, without an exponent, is within the range of a double."""

# Input that Python's ``float`` parses differently from C: trailing spaces, grouped digits, large exponents, "nan".
_STRANGE: Final = re.compile(rb"[\s_nN\x00]|[eE][-+]?\d{3}")
_DECIMAL: Final = re.compile(rb"[+-]?(\d+\.?\d*|\.\d+)(?:[eE][+-]?\d+)?")
_HEXADECIMAL: Final = re.compile(rb"[+-]?0[xX]([\da-fA-F]+\.?[\da-fA-F]*|\.[\da-fA-F]+)(?:[pP][+-]?\d+)?")
_INFINITY: Final = re.compile(rb"[+-]?inf(?:inity)?", re.IGNORECASE)


def weights_of(texts: list[bytes]) -> list[float]:
    """Parse weights, without a loop in Python if all are plain decimals. Raise RequestError."""
    if texts and max(map(len, texts)) <= PLAIN_BYTES_MAX and _is_plain(b",".join(texts)):
        with suppress(ValueError):
            return list(map(float, texts))
    return [weight_of(text) for text in texts]


def _is_plain(joined: bytes) -> bool:
    # The first test is ten times as fast as the second, and is enough for most numbers.
    return not joined.translate(None, b"0123456789.,-") or not _STRANGE.search(joined)


def weight_of(text: bytes) -> float:
    """Parse one weight; an empty string is 0. Raise RequestError."""
    shown = text.partition(b"\x00")[0]
    if not shown:
        return 0.0
    spelled = shown.lstrip(b" \t\n\v\f\r")
    if _INFINITY.fullmatch(spelled):
        return float(spelled)
    match = _DECIMAL.fullmatch(spelled)
    if match is not None:
        number = float(spelled)
    else:
        match = _HEXADECIMAL.fullmatch(spelled)
        if match is None:
            raise RequestError(NOT_NUMBERS)
        number = _from_hexadecimal(spelled)
    if isinf(number) or (abs(number) < SMALLEST_NORMAL and match[1].strip(b"0.")):
        raise RequestError(NOT_NUMBERS)
    return number


def _from_hexadecimal(text: bytes) -> float:
    try:
        return float.fromhex(text.decode())
    except OverflowError:
        return inf
