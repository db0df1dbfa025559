# cython: boundscheck=False, wraparound=False, cdivision=True, binding=False
"""Places on the globe, for the geo commands and for GEO fields of indexes: their distances, and their geohashes.

Guarantees: distances are those of Redis 7.2, which treats the earth as a sphere.
Leaves to the caller: passing ``exact``, its own sine, cosine and arcsine, if a result is stored. Those of the C library
are used otherwise, and differ between machines.
Reference: the haversine formula; Redis ``geohash_helper.c``.
"""

from libc.math cimport M_PI, asin, cos, fabs, sin, sqrt
from libc.stdint cimport int64_t, uint32_t, uint64_t

UNITS_M = {b"M": 1.0, b"KM": 1000.0, b"FT": 0.3048, b"MI": 1609.34}
EARTH_RADIUS_M = 6372797.560856
DEGREE = M_PI / 180
LONGITUDE_MAX = 180.0
LATITUDE_MAX = 85.05112878

cdef double _EARTH_RADIUS_M = EARTH_RADIUS_M, _DEGREE = DEGREE
cdef double _LONGITUDE_MAX = LONGITUDE_MAX, _LATITUDE_MAX = LATITUDE_MAX

cdef struct Place:
    double longitude
    double latitude

cdef struct Area:
    # The fields of a Shape (commands/geo/shapes).
    bint is_box
    Place middle
    double half_width_m
    double half_height_m
    double reach_m

include "globe_grid.pxi"


cdef Area _area_of(shape):
    cdef Area area
    area.is_box, area.middle.longitude, area.middle.latitude = shape.is_box, shape.longitude, shape.latitude
    area.half_width_m, area.half_height_m, area.reach_m = shape.half_width_m, shape.half_height_m, shape.reach_m
    return area


cdef double _result_of(exact, Py_ssize_t function, double number) except? -1:
    return exact[function](number)


cdef inline double _sine(double angle, exact) except? -1:
    return sin(angle) if exact is None else _result_of(exact, 0, angle)


cdef inline double _cosine(double angle, exact) except? -1:
    return cos(angle) if exact is None else _result_of(exact, 1, angle)


cdef inline double _arcsine(double sine, exact) except? -1:
    return asin(sine) if exact is None else _result_of(exact, 2, sine)


cdef inline double _between_rows(double latitude, double other) noexcept:
    """Return the distance between two circles of latitude."""
    return _EARTH_RADIUS_M * fabs(other * _DEGREE - latitude * _DEGREE)


cdef double _distance(Place one, Place other, exact) except -1:
    cdef double across = _sine((other.longitude * _DEGREE - one.longitude * _DEGREE) / 2, exact)
    if across == 0:
        return _between_rows(one.latitude, other.latitude)
    cdef double first = one.latitude * _DEGREE, second = other.latitude * _DEGREE
    cdef double along = _sine((second - first) / 2, exact)
    cdef double haversine = along * along + _cosine(first, exact) * _cosine(second, exact) * across * across
    # Rounding can make the distance to the other side of the earth a little more than that.
    return 2.0 * _EARTH_RADIUS_M * _arcsine(min(1.0, sqrt(haversine)), exact)


def distance_m(double longitude, double latitude, double other_longitude, double other_latitude, exact=None, /):
    """Return the distance between two places."""
    return _distance(Place(longitude, latitude), Place(other_longitude, other_latitude), exact)


def found_in(shape, list members not None, exact=None, /):
    """Return those of some members with their scores that lie in a shape."""
    cdef Area area = _area_of(shape)
    cdef Place place
    cdef double distance
    cdef list found = []
    for pair in members:
        member, score = <tuple?>pair
        place = _place_of(score)
        distance = _between_rows(place.latitude, area.middle.latitude)
        if area.is_box:
            if distance > area.half_height_m:
                continue
            if _distance(place, Place(area.middle.longitude, place.latitude), exact) > area.half_width_m:
                continue
        elif distance > area.reach_m * 1.001 + 0.001:
            continue  # No rounding makes up for this, and it saves the trigonometry.
        distance = _distance(area.middle, place, exact)
        if area.is_box or distance <= area.reach_m:
            found.append((distance, member, score, (place.longitude, place.latitude)))
    return found
