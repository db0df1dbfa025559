"""Distances between places, for the geo commands and for GEO fields of indexes.

Guarantees: distances are those of Redis 7.2, which treats the earth as a sphere.
Leaves to the caller: choosing the trigonometric functions. Commands that store their results need exact ones.
Reference: the haversine formula.
"""

from __future__ import annotations

import math
from collections.abc import Callable
from typing import Final, NamedTuple

UNITS_M: Final = {b"M": 1.0, b"KM": 1000.0, b"FT": 0.3048, b"MI": 1609.34}
EARTH_RADIUS_M: Final = 6372797.560856
"""The mean radius according to WGS 84."""
DEGREE: Final = math.pi / 180
LONGITUDE_MAX: Final = 180.0
LATITUDE_MAX: Final = 85.05112878
"""The limit of the Web Mercator projection, at which its map is a square."""


class Functions(NamedTuple):
    """Trigonometric functions, in radians."""

    sine: Callable[[float], float]
    cosine: Callable[[float], float]
    arcsine: Callable[[float], float]


QUICK: Final = Functions(math.sin, math.cos, math.asin)


def distance_m(
    longitude: float, latitude: float, other_longitude: float, other_latitude: float, functions: Functions
) -> float:
    """Return the distance between two places."""
    sine, cosine, arcsine = functions
    across = sine((other_longitude * DEGREE - longitude * DEGREE) / 2)
    if across == 0:
        return distance_between_rows(latitude, other_latitude)
    first, second = latitude * DEGREE, other_latitude * DEGREE
    along = sine((second - first) / 2)
    haversine = along * along + cosine(first) * cosine(second) * across * across
    # Rounding can make the distance to the other side of the earth a little more than that.
    return 2.0 * EARTH_RADIUS_M * arcsine(min(1.0, math.sqrt(haversine)))


def distance_between_rows(latitude: float, other_latitude: float) -> float:
    """Return the distance between two circles of latitude."""
    return EARTH_RADIUS_M * abs(other_latitude * DEGREE - latitude * DEGREE)
