"""Places on the globe: their distances, and their geohashes."""

from collections.abc import Callable
from typing import Final, Protocol

UNITS_M: Final[dict[bytes, float]]
EARTH_RADIUS_M: Final[float]
"""The mean radius according to WGS 84."""
DEGREE: Final[float]
LONGITUDE_MAX: Final[float]
LATITUDE_MAX: Final[float]
"""The limit of the Web Mercator projection, at which its map is a square."""

type _Function = Callable[[float], float]
type _Exact = tuple[_Function, _Function, _Function] | None
"""Sine, cosine and arcsine, in radians; None for those of the C library."""

class _Shape(Protocol):
    @property
    def is_box(self) -> bool: ...
    @property
    def longitude(self) -> float: ...
    @property
    def latitude(self) -> float: ...
    @property
    def half_width_m(self) -> float: ...
    @property
    def half_height_m(self) -> float: ...
    @property
    def reach_m(self) -> float: ...

def distance_m(
    longitude: float, latitude: float, other_longitude: float, other_latitude: float, exact: _Exact = None, /
) -> float:
    """Return the distance between two places."""

def found_in(
    shape: _Shape, members: list[tuple[bytes, float]], exact: _Exact = None, /
) -> list[tuple[float, bytes, float, tuple[float, float]]]:
    """Return the members that lie in a shape: each one's distance from the centre, name, score and place."""

def score_of(longitude: float, latitude: float, /) -> int:
    """Return the score of a position within the limits."""

def place_of(score: float, /) -> tuple[float, float]:
    """Return the longitude and latitude of a score: the centre of its cell."""

def geohash_of(score: float, /) -> bytes:
    """Return the standard geohash of a score in eleven characters; the last one is always 0."""

def ranges_around(shape: _Shape, exact: _Exact = None, /) -> list[tuple[int, int]]:
    """Return ranges of scores, with exclusive ends, that together cover a shape."""
