"""Exact emulation of the 80-bit ``long double`` that Redis uses for INCRBYFLOAT and HINCRBYFLOAT on x86-64."""

from typing import Final, final

TEXT_BYTES_MAX: Final[int]
DECIMALS: Final[int]
ZERO: Final[LongDouble]
LARGEST: Final[LongDouble]

@final
class LongDouble:
    """A finite number: ``mantissa * 2**exponent``; the mantissa carries the sign and has at most 64 bits."""

    @property
    def mantissa(self) -> int: ...
    @property
    def exponent(self) -> int: ...

def negated(number: LongDouble, /) -> LongDouble:
    """Return the number with the other sign."""

def parse(text: bytes, /) -> LongDouble | None:
    """Return the nearest number, or None for infinity. Raise ValueError, also for NaN and numbers out of range."""

def add(left: LongDouble, right: LongDouble, /) -> LongDouble | None:
    """Return the sum, or None if it is too large and so infinite."""

def text_of_number(number: LongDouble, /) -> bytes:
    """Format a number with up to 17 decimals, no exponent and no trailing zeros."""
