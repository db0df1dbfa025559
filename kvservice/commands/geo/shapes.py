"""Circles and boxes on the globe."""

from __future__ import annotations

import math
from typing import NamedTuple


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


def circle(longitude: float, latitude: float, radius_m: float) -> Shape:
    """Return a circle."""
    return Shape(False, longitude, latitude, radius_m, radius_m, radius_m)


def box(longitude: float, latitude: float, width_m: float, height_m: float) -> Shape:
    """Return a box."""
    width, height = width_m / 2, height_m / 2
    return Shape(True, longitude, latitude, width, height, math.sqrt(width * width + height * height))
