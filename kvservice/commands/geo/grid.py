"""Geohashes: encodes coordinates as the scores of a sorted set, and finds the score ranges that a search must scan.

A grid of 2^26 rows and columns covers the globe. The score of a position interleaves the bits of its row and column,
the highest first. So all positions in one cell of a coarser grid form one range of scores.

Guarantees: the same scores and cells as Redis, scanned in the same order.
Reference: G. Niemeyer, geohash; Redis ``geohash.c`` and ``geohash_helper.c``.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final, NamedTuple

from kvservice.commands.geo.shapes import Shape
from kvservice.keyspace.globe import DEGREE, EARTH_RADIUS_M, LATITUDE_MAX, LONGITUDE_MAX, Functions

Found = tuple[float, bytes, float, tuple[float, float]]
"""A search result: distance from the centre in metres, member, score, and (longitude, latitude)."""

POLE: Final = 90.0
"""Standard geohashes, unlike the scores, cover the latitudes from pole to pole."""
FINEST: Final = 26
"""The number of bits of a row, and of a column."""
SCORE_BITS: Final = 2 * FINEST
HALF_EQUATOR_M: Final = 20037726.37
POLAR_LATITUDE: Final = 66
NEAR_POLE: Final = 80
"""From this latitude on, cells are so narrow that a search uses a coarser grid."""
LETTERS: Final = b"0123456789bcdefghjkmnpqrstuvwxyz"
_32_BITS: Final = 0xFFFFFFFF
_64_BITS: Final = (1 << 64) - 1
_NEIGHBOURS: Final = ((0, 1), (0, -1), (1, 0), (-1, 0), (1, 1), (-1, 1), (1, -1), (-1, -1))


def score_of(longitude: float, latitude: float) -> int:
    """Return the score of a position."""
    # ``_Cell.of(…).number`` inlined, because one GEOADD may add very many positions.
    column = int((longitude + LONGITUDE_MAX) / (2 * LONGITUDE_MAX) * (1 << FINEST))
    row = int((latitude + LATITUDE_MAX) / (2 * LATITUDE_MAX) * (1 << FINEST))
    return int(f"{column:b}", 4) << 1 | int(f"{row:b}", 4)


def place_of(score: float) -> tuple[float, float]:
    """Return the longitude and latitude of a score: the centre of its cell."""
    digits = f"{_whole(score):064b}"
    column, row = int(digits[::2], 2), int(digits[1::2], 2)
    # Scores that GEOADD has not made may lie outside; so do those of the last row and column, by half a cell.
    longitude = (_border(column, FINEST, LONGITUDE_MAX) + _border(column + 1 & _32_BITS, FINEST, LONGITUDE_MAX)) / 2
    latitude = (_border(row, FINEST, LATITUDE_MAX) + _border(row + 1 & _32_BITS, FINEST, LATITUDE_MAX)) / 2
    return (
        max(-LONGITUDE_MAX, min(longitude, LONGITUDE_MAX)),
        max(-LATITUDE_MAX, min(latitude, LATITUDE_MAX)),
    )


def geohash_of(score: float) -> bytes:
    """Return the standard geohash of a score in eleven characters; the last one is always 0."""
    longitude, latitude = place_of(score)
    number = _Cell.of(longitude, latitude, FINEST, POLE).number
    return bytes([LETTERS[number >> SCORE_BITS - 5 * (at + 1) & 31] for at in range(10)]) + b"0"


def _whole(score: float) -> int:
    """Convert a score to an unsigned 64-bit integer as x86 does it in Redis, also when it is out of range."""
    if -(1 << 63) <= score < 1 << 64:
        return int(score) & _64_BITS
    return 0 if score > 0 else 1 << 63


def _border(number: int, digits: int, limit: float) -> float:
    """Return the coordinate at which a row or column begins, in a grid from -limit to limit."""
    return -limit + number / (1 << digits) * (2 * limit)


class _Borders(NamedTuple):
    """A bounding box, in degrees."""

    west: float
    south: float
    east: float
    north: float


class _Cell(NamedTuple):
    """A cell of a grid of 2^digits rows and columns."""

    column: int
    row: int
    digits: int

    @classmethod
    def of(cls, longitude: float, latitude: float, digits: int, latitude_max: float = LATITUDE_MAX) -> _Cell:
        """Return the cell of a position. The maximum coordinate falls into an extra row or column after the last."""
        size = 1 << digits
        return cls(
            int((longitude + LONGITUDE_MAX) / (2 * LONGITUDE_MAX) * size),
            int((latitude + latitude_max) / (2 * latitude_max) * size),
            digits,
        )

    @property
    def number(self) -> int:
        """The interleaved bits of row and column."""
        # Reading binary digits as base 4 spreads them out, with a zero bit between neighbours.
        return int(f"{self.column:b}", 4) << 1 | int(f"{self.row:b}", 4)

    def beside(self, columns: int, rows: int) -> _Cell:
        """Return the cell at an offset from this one; the grid wraps around."""
        last = (1 << self.digits) - 1
        return _Cell(
            self.column + columns & last if columns else self.column,
            self.row + rows & last if rows else self.row,
            self.digits,
        )

    @property
    def borders(self) -> _Borders:
        """The cell's bounding box."""
        return _Borders(
            _border(self.column, self.digits, LONGITUDE_MAX),
            _border(self.row, self.digits, LATITUDE_MAX),
            _border(self.column + 1, self.digits, LONGITUDE_MAX),
            _border(self.row + 1, self.digits, LATITUDE_MAX),
        )

    def scores(self) -> tuple[int, int]:
        """Return the cell's range of scores; the end is exclusive."""
        shift = SCORE_BITS - 2 * self.digits
        return self.number << shift, self.number + 1 << shift


def ranges_around(shape: Shape, functions: Functions) -> Iterator[tuple[int, int]]:
    """Yield ranges of scores, with exclusive ends, that together cover a shape."""
    digits = _digits_for(shape)
    cell = _Cell.of(shape.longitude, shape.latitude, digits)
    unneeded: set[tuple[int, int]] = set()
    if digits > 1:
        borders = _borders_of(shape, functions)
        if not _reaches(cell, borders):
            cell = _Cell.of(shape.longitude, shape.latitude, digits - 1)
        if cell.digits > 1:
            unneeded = _outside(cell, borders)
    yield cell.scores()
    last: _Cell | None = None
    for columns, rows in _NEIGHBOURS:
        if (columns, 0) in unneeded or (0, rows) in unneeded:
            continue
        neighbour = cell.beside(columns, rows)
        # In a grid of two rows or columns, both sides are the same cell.
        if neighbour != last:
            yield neighbour.scores()
            last = neighbour


def _borders_of(shape: Shape, functions: Functions) -> _Borders:
    """Return the bounding box of a shape. It is meaningless if the shape contains a pole, but Redis uses it too."""
    rows = shape.half_height_m / EARTH_RADIUS_M / DEGREE
    # Circles of latitude get shorter towards the pole, so the edge nearer to it spans more degrees.
    widest = shape.latitude - rows if shape.latitude < 0 else shape.latitude + rows
    columns = shape.half_width_m / EARTH_RADIUS_M / functions.cosine(widest * DEGREE) / DEGREE
    return _Borders(shape.longitude - columns, shape.latitude - rows, shape.longitude + columns, shape.latitude + rows)


def _digits_for(shape: Shape) -> int:
    """Return the finest grid in which a cell and its eight neighbours usually cover a shape."""
    if not shape.reach_m:
        return FINEST
    reach_m, digits = shape.reach_m, -1
    while reach_m < HALF_EQUATOR_M:
        reach_m *= 2
        digits += 1
    digits -= (abs(shape.latitude) > POLAR_LATITUDE) + (abs(shape.latitude) > NEAR_POLE)
    return max(1, min(digits, FINEST))


def _reaches(cell: _Cell, borders: _Borders) -> bool:
    """Return whether a cell and its neighbours cover a bounding box."""
    return (
        cell.beside(0, 1).borders.north >= borders.north
        and cell.beside(0, -1).borders.south <= borders.south
        and cell.beside(1, 0).borders.east >= borders.east
        and cell.beside(-1, 0).borders.west <= borders.west
    )


def _outside(cell: _Cell, borders: _Borders) -> set[tuple[int, int]]:
    """Return the directions in which a cell's neighbours lie entirely outside a bounding box."""
    here = cell.borders
    sides = {
        (-1, 0): here.west < borders.west,
        (1, 0): here.east > borders.east,
        (0, -1): here.south < borders.south,
        (0, 1): here.north > borders.north,
    }
    return {side for side, is_outside in sides.items() if is_outside}
