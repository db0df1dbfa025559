"""Circles and boxes on the globe, and distances between positions.

Guarantees: distances and borders are those of Redis 7.2, which treats the earth as a sphere.
Leaves to the caller: choosing the trigonometric functions. Commands that store their results need the exact ones.
Reference: the haversine formula; Redis ``geohash_helper.c``.
"""

from __future__ import annotations

import math
from collections.abc import Callable
from typing import Final, NamedTuple

from kvservice.commands.geo import exact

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
EXACT: Final = Functions(exact.sine, exact.cosine, exact.arcsine)


class Shape(NamedTuple):
    """A circle or a box around a centre, including its border."""

    is_box: bool
    longitude: float
    latitude: float
    half_width_m: float
    half_height_m: float
    """For a circle, half the width and half the height are both the radius."""
    reach_m: float
    """The distance from the centre to the farthest point."""

    def scaled(self, factor: float) -> Shape:
        """Return the shape scaled around its centre."""
        return self._replace(
            half_width_m=self.half_width_m * factor,
            half_height_m=self.half_height_m * factor,
            reach_m=self.reach_m * factor,
        )

    def distance_m(self, longitude: float, latitude: float, functions: Functions) -> float | None:
        """Return the distance of a position from the centre; None if it lies outside the shape."""
        if self.is_box:
            if distance_between_rows(latitude, self.latitude) > self.half_height_m:
                return None
            if distance_m(longitude, latitude, self.longitude, latitude, functions) > self.half_width_m:
                return None
            return distance_m(self.longitude, self.latitude, longitude, latitude, functions)
        distance = distance_m(self.longitude, self.latitude, longitude, latitude, functions)
        return None if distance > self.reach_m else distance


def circle(longitude: float, latitude: float, radius_m: float) -> Shape:
    """Return a circle."""
    return Shape(False, longitude, latitude, radius_m, radius_m, radius_m)


def box(longitude: float, latitude: float, width_m: float, height_m: float) -> Shape:
    """Return a box."""
    width, height = width_m / 2, height_m / 2
    return Shape(True, longitude, latitude, width, height, math.sqrt(width * width + height * height))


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
