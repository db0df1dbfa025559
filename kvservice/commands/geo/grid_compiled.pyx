# cython: boundscheck=False, wraparound=False, cdivision=True, initializedcheck=False
"""Compiled test of which members lie in a circle or a box, since a search may have to check very many.

Guarantees: the same places as ``grid.place_of``, and the same distances as ``Shape.distance_m`` with the quick
functions, which use the same C library.
"""

from libc.math cimport asin, cos, fabs, sin, sqrt
from libc.stdint cimport uint32_t, uint64_t
from kvservice.commands.geo import shapes

cdef double EARTH_RADIUS_M = shapes.EARTH_RADIUS_M
cdef double DEGREE = shapes.DEGREE
cdef double LONGITUDE_MAX = shapes.LONGITUDE_MAX
cdef double LATITUDE_MAX = shapes.LATITUDE_MAX
cdef double CELLS = 1 << 26


cdef inline uint32_t _every_second(uint64_t digits) noexcept nogil:
    """Return the digits at even places."""
    digits &= 0x5555555555555555ULL
    digits = (digits | digits >> 1) & 0x3333333333333333ULL
    digits = (digits | digits >> 2) & 0x0F0F0F0F0F0F0F0FULL
    digits = (digits | digits >> 4) & 0x00FF00FF00FF00FFULL
    digits = (digits | digits >> 8) & 0x0000FFFF0000FFFFULL
    return <uint32_t>(digits | digits >> 16)


cdef inline double _middle(uint32_t number, double limit) noexcept nogil:
    """Return the middle of a row or column of the finest grid."""
    cdef double first = -limit + number / CELLS * (2 * limit)
    cdef double last = -limit + <uint32_t>(number + 1) / CELLS * (2 * limit)
    return max(-limit, min((first + last) / 2, limit))


cdef inline double _between_rows(double latitude, double other) noexcept nogil:
    return EARTH_RADIUS_M * fabs(other * DEGREE - latitude * DEGREE)


cdef double _distance(double longitude, double latitude, double other_longitude, double other_latitude) noexcept nogil:
    cdef double across = sin((other_longitude * DEGREE - longitude * DEGREE) / 2)
    cdef double first, second, along
    if across == 0:
        return _between_rows(latitude, other_latitude)
    first, second = latitude * DEGREE, other_latitude * DEGREE
    along = sin((second - first) / 2)
    return 2.0 * EARTH_RADIUS_M * asin(min(1.0, sqrt(along * along + cos(first) * cos(second) * across * across)))


def found_in(shape, list members) -> list:
    """Return the members that lie in a shape. Their scores are geohashes."""
    cdef bint is_box = shape.is_box
    cdef double middle_longitude = shape.longitude, middle_latitude = shape.latitude
    cdef double half_width_m = shape.half_width_m, half_height_m = shape.half_height_m, reach_m = shape.reach_m
    cdef double score, longitude, latitude, distance_m
    cdef list found = []
    for pair in members:
        score = pair[1]
        longitude = _middle(_every_second(<uint64_t>score >> 1), LONGITUDE_MAX)
        latitude = _middle(_every_second(<uint64_t>score), LATITUDE_MAX)
        if is_box and (
            _between_rows(latitude, middle_latitude) > half_height_m
            or _distance(longitude, latitude, middle_longitude, latitude) > half_width_m
        ):
            continue
        distance_m = _distance(middle_longitude, middle_latitude, longitude, latitude)
        if is_box or distance_m <= reach_m:
            found.append((distance_m, pair[0], score, (longitude, latitude)))
    return found
