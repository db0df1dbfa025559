"""The weights of SORT: numbers parsed as C's ``strtod`` parses them.

Guarantees: leading spaces are skipped, hexadecimal numbers and infinity are read, and a number ends at a zero byte;
what is too large or too small for a double is refused.
"""

from __future__ import annotations

import re
from contextlib import suppress
from typing import Final

from kvservice.commands.base.strtod import BLANKS, strtod
from kvservice.errors import RequestError

NOT_NUMBERS: Final = "One or more scores can't be converted into double"
PLAIN_BYTES_MAX: Final = 300
"""A number of up to this many digits, without an exponent, is within the range of a double."""

# Input that Python's ``float`` parses differently from C: trailing spaces, grouped digits, large exponents, "nan".
_STRANGE: Final = re.compile(rb"[\s_nN\x00]|[eE][-+]?\d{3}")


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
    number = strtod(shown.lstrip(BLANKS))
    if number is None or number.is_out_of_range:
        raise RequestError(NOT_NUMBERS)
    return number.value
