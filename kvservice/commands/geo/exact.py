"""Correctly rounded sine, cosine and arcsine, computed with integers so that they are equal on every machine.

The functions of ``math`` differ in their last bit between C libraries and processors. A command that stores a result
must not use them, or the replicas would diverge. These take some microseconds, so read-only searches do without.

Guarantees: the double that is nearest to the true value, for angles up to pi. Current C libraries nearly always return
the same.
Reference: the Taylor series of sine and cosine.
"""

from __future__ import annotations

import math
from functools import lru_cache
from typing import Final

_BITS: Final = 128
"""Fractional bits. A double has 53, and the smallest sine of a difference of degrees has some 60 leading zeros."""
_ONE: Final = 1 << _BITS
_ANGLES_MAX: Final = 64


def sine(angle: float) -> float:
    """Return the sine of an angle in radians."""
    magnitude = _sine(_fixed(abs(angle))) / _ONE
    return -magnitude if angle < 0 else magnitude


@lru_cache(_ANGLES_MAX)
def cosine(angle: float) -> float:
    """Return the cosine of an angle in radians. Cached, because a search needs that of its centre again and again."""
    return _cosine(_fixed(abs(angle))) / _ONE


def arcsine(value: float) -> float:
    """Return the angle from 0 to pi/2 that has this sine."""
    near = _fixed(math.asin(value))
    # One step of Newton's method doubles the number of right digits.
    return (near + (_fixed(value) - _sine(near)) * _ONE // _cosine(near)) / _ONE


EXACT: Final = (sine, cosine, arcsine)
"""What the functions of keyspace/globe take."""


def _fixed(number: float) -> int:
    """Convert a non-negative number to fixed point with ``_BITS`` fractional bits."""
    numerator, denominator = number.as_integer_ratio()
    return (numerator << _BITS) // denominator


def _sine(angle: int) -> int:
    return _series(angle, angle * angle >> _BITS, 2)


def _cosine(angle: int) -> int:
    # The series converges fast for a small angle, so take a sixteenth and apply the double-angle formula four times.
    part = angle >> 4
    cosine = _series(_ONE, part * part >> _BITS, 1)
    for _ in range(4):
        cosine = (cosine * cosine >> _BITS - 1) - _ONE
    return cosine


def _series(term: int, square: int, factor: int) -> int:
    """Return term - term * square / (f * (f + 1)) + …, each factor two higher than the one before."""
    added = subtracted = 0
    while term:
        added += term
        term = (term * square >> _BITS) // (factor * (factor + 1))
        subtracted += term
        factor += 2
        term = (term * square >> _BITS) // (factor * (factor + 1))
        factor += 2
    return added - subtracted
