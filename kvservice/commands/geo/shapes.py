"""Circles and boxes on the globe.

Guarantees: distances and borders are those of Redis 7.2, which treats the earth as a sphere.
Leaves to the caller: choosing the trigonometric functions. Commands that store their results need the exact ones.
Reference: Redis ``geohash_helper.c``.
"""

from __future__ import annotations

import math
from typing import Final, NamedTuple

from kvservice.commands.geo import exact
from kvservice.keyspace import globe
from kvservice.keyspace.globe import Functions, distance_between_rows, distance_m

# For grid_compiled.
DEGREE: Final = globe.DEGREE
EARTH_RADIUS_M: Final = globe.EARTH_RADIUS_M
LATITUDE_MAX: Final = globe.LATITUDE_MAX
LONGITUDE_MAX: Final = globe.LONGITUDE_MAX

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
