# Geohashes: encodes coordinates as the scores of a sorted set, and finds the score ranges that a search must scan.
#
# A grid of 2^26 rows and columns covers the globe. The score of a position interleaves the bits of its row and column,
# the highest first. So all positions in one cell of a coarser grid form one range of scores.
#
# Guarantees: the same scores and cells as Redis, scanned in the same order. The ends of a cell's range
# are left out where they lie outside the shape.
# Reference: G. Niemeyer, geohash; Redis ``geohash.c`` and ``geohash_helper.c``.

cdef enum:
    FINEST = 26  # the number of bits of a row, and of a column
    SCORE_BITS = 2 * FINEST
    POLE = 90  # standard geohashes, unlike the scores, cover the latitudes from pole to pole
    TRIMMED_FROM = 9  # in so fine a grid, the bounding box of a shape is right to within a thousandth
    POLAR_LATITUDE = 66
    NEAR_POLE = 80  # from this latitude on, cells are so narrow that a search uses a coarser grid

cdef double HALF_EQUATOR_M = 20037726.37
cdef double TWO_TO_63 = <double>(1ULL << 63)
cdef const char* LETTERS = b"0123456789bcdefghjkmnpqrstuvwxyz"
cdef int[8] COLUMN_STEPS = [0, 0, 1, -1, 1, -1, 1, -1]  # to the neighbours of a cell
cdef int[8] ROW_STEPS = [1, -1, 0, 0, 1, 1, -1, -1]

cdef struct Cell:
    # A cell of a grid of 2^digits rows and columns.
    uint32_t column
    uint32_t row
    int digits

cdef struct Borders:
    # A bounding box, in degrees.
    double west
    double south
    double east
    double north


def score_of(double longitude, double latitude, /):
    """Return the score of a position within the limits."""
    return _number_of(_cell_of(Place(longitude, latitude), FINEST, _LATITUDE_MAX))


def place_of(double score, /):
    """Return the longitude and latitude of a score: the centre of its cell."""
    cdef Place place = _place_of(score)
    return place.longitude, place.latitude


def geohash_of(double score, /):
    """Return the standard geohash of a score in eleven characters; the last one is always 0."""
    cdef uint64_t number = _number_of(_cell_of(_place_of(score), FINEST, POLE))
    cdef char[11] text
    cdef int at
    for at in range(10):
        text[at] = LETTERS[number >> (SCORE_BITS - 5 * (at + 1)) & 31]
    text[10] = c"0"
    return text[:11]


def ranges_around(shape, exact=None, /):
    """Return ranges of scores, with exclusive ends, that together cover a shape."""
    cdef Area area = _area_of(shape)
    cdef Cell cell = _cell_of(area.middle, _digits_for(&area), _LATITUDE_MAX)
    cdef Borders needed, here
    cdef int at, columns, rows
    if cell.digits > 1:
        needed = _borders_around(&area, exact)
        if not _reaches(cell, needed):
            cell = _cell_of(area.middle, cell.digits - 1, _LATITUDE_MAX)
    here = _borders_of(cell)
    cdef Cell lowest = Cell(0, 0, FINEST), highest = Cell(1 << 30, 1 << 30, FINEST)
    if cell.digits >= TRIMMED_FROM and fabs(area.middle.latitude) < <int>NEAR_POLE:
        _narrow(&lowest, &highest, needed)
    cdef list ranges = [_scores_of(cell, lowest, highest)]
    for at in range(8):
        columns, rows = COLUMN_STEPS[at], ROW_STEPS[at]
        if cell.digits > 1 and (
            (columns < 0 and here.west < needed.west)
            or (columns > 0 and here.east > needed.east)
            or (rows < 0 and here.south < needed.south)
            or (rows > 0 and here.north > needed.north)
        ):
            continue
        scores = _scores_of(_beside(cell, columns, rows), lowest, highest)
        # In a grid of two rows or columns, both sides are the same cell.
        if len(ranges) == 1 or scores != ranges[len(ranges) - 1]:
            ranges.append(scores)
    return ranges


cdef inline uint64_t _spread(uint64_t digits) noexcept:
    """Return 32 digits with a zero between each two."""
    digits = (digits | digits << 16) & 0x0000FFFF0000FFFFULL
    digits = (digits | digits << 8) & 0x00FF00FF00FF00FFULL
    digits = (digits | digits << 4) & 0x0F0F0F0F0F0F0F0FULL
    digits = (digits | digits << 2) & 0x3333333333333333ULL
    return (digits | digits << 1) & 0x5555555555555555ULL


cdef inline uint32_t _every_second(uint64_t digits) noexcept:
    """Return the digits at even places."""
    digits &= 0x5555555555555555ULL
    digits = (digits | digits >> 1) & 0x3333333333333333ULL
    digits = (digits | digits >> 2) & 0x0F0F0F0F0F0F0F0FULL
    digits = (digits | digits >> 4) & 0x00FF00FF00FF00FFULL
    digits = (digits | digits >> 8) & 0x0000FFFF0000FFFFULL
    return <uint32_t>(digits | digits >> 16)


cdef inline uint64_t _whole(double score) noexcept:
    """Convert a score to an unsigned 64-bit integer as x86 does it in Redis, also when it is out of range."""
    if -TWO_TO_63 <= score < TWO_TO_63:
        return <uint64_t><int64_t>score
    if score < 0:
        return 1ULL << 63
    return <uint64_t>score if score < 2 * TWO_TO_63 else 0ULL


cdef inline double _border(uint32_t number, int digits, double limit) noexcept:
    """Return the coordinate at which a row or column begins, in a grid from -limit to limit."""
    return -limit + <double>number / <double>(1 << digits) * (2 * limit)


cdef inline double _middle(uint32_t number, double limit) noexcept:
    """Return the middle of a row or column of the finest grid."""
    cdef double middle = (_border(number, FINEST, limit) + _border(<uint32_t>(number + 1), FINEST, limit)) / 2
    # Scores that GEOADD has not made may lie outside; so do those of the last row and column, by half a cell.
    return max(-limit, min(middle, limit))


cdef Place _place_of(double score) noexcept:
    cdef uint64_t digits = _whole(score)
    return Place(_middle(_every_second(digits >> 1), _LONGITUDE_MAX), _middle(_every_second(digits), _LATITUDE_MAX))


cdef Cell _cell_of(Place place, int digits, double latitude_max) noexcept:
    """Return the cell of a position. The maximum coordinate falls into an extra row or column after the last."""
    cdef double size = 1 << digits
    return Cell(
        <uint32_t>((place.longitude + _LONGITUDE_MAX) / (2 * _LONGITUDE_MAX) * size),
        <uint32_t>((place.latitude + latitude_max) / (2 * latitude_max) * size),
        digits,
    )


cdef uint64_t _number_of(Cell cell) noexcept:
    """Return the interleaved bits of row and column."""
    return _spread(cell.column) << 1 | _spread(cell.row)


cdef Cell _beside(Cell cell, int columns, int rows) noexcept:
    """Return the cell at an offset from another one; the grid wraps around."""
    cdef uint32_t last = (1 << cell.digits) - 1
    if columns:
        cell.column = (cell.column + <uint32_t>columns) & last
    if rows:
        cell.row = (cell.row + <uint32_t>rows) & last
    return cell


cdef Borders _borders_of(Cell cell) noexcept:
    return Borders(
        _border(cell.column, cell.digits, _LONGITUDE_MAX),
        _border(cell.row, cell.digits, _LATITUDE_MAX),
        _border(cell.column + 1, cell.digits, _LONGITUDE_MAX),
        _border(cell.row + 1, cell.digits, _LATITUDE_MAX),
    )


cdef void _narrow(Cell* lowest, Cell* highest, Borders box) noexcept:
    """Set the finest cells at two corners of a box with a margin, unless it reaches the end of the longitudes."""
    cdef double across = (box.east - box.west) / 100 + 1e-5, along = (box.north - box.south) / 100 + 1e-5
    if -_LONGITUDE_MAX < box.west - across and box.east + across < _LONGITUDE_MAX:
        lowest[0] = _cell_of(Place(box.west - across, box.south - along), FINEST, _LATITUDE_MAX)
        highest[0] = _cell_of(Place(box.east + across, box.north + along), FINEST, _LATITUDE_MAX)


cdef tuple _scores_of(Cell cell, Cell lowest, Cell highest):
    """Return the range of scores of a cell's part between two corners; the end is exclusive."""
    cdef int shift = FINEST - cell.digits
    lowest.column, lowest.row = max(lowest.column, cell.column << shift), max(lowest.row, cell.row << shift)
    highest.column = min(highest.column, <uint32_t>(((cell.column + 1) << shift) - 1))
    highest.row = min(highest.row, <uint32_t>(((cell.row + 1) << shift) - 1))
    return _number_of(lowest), max(_number_of(lowest), _number_of(highest) + 1)


cdef Borders _borders_around(const Area* area, exact):
    """Return the bounding box of a shape. It is meaningless if the shape contains a pole, but Redis uses it too."""
    cdef double longitude = area.middle.longitude, latitude = area.middle.latitude
    cdef double rows = area.half_height_m / _EARTH_RADIUS_M / _DEGREE
    # Circles of latitude get shorter towards the pole, so the edge nearer to it spans more degrees.
    cdef double widest = latitude - rows if latitude < 0 else latitude + rows
    cdef double columns = area.half_width_m / _EARTH_RADIUS_M / _cosine(widest * _DEGREE, exact) / _DEGREE
    return Borders(longitude - columns, latitude - rows, longitude + columns, latitude + rows)


cdef int _digits_for(const Area* area) noexcept:
    """Return the finest grid in which a cell and its eight neighbours usually cover a shape."""
    cdef double reach_m = area.reach_m
    cdef int digits = -1
    if reach_m <= 0:
        return FINEST
    while reach_m < HALF_EQUATOR_M:
        reach_m *= 2
        digits += 1
    digits -= (fabs(area.middle.latitude) > <int>POLAR_LATITUDE) + (fabs(area.middle.latitude) > <int>NEAR_POLE)
    return max(1, min(digits, <int>FINEST))


cdef bint _reaches(Cell cell, Borders borders) noexcept:
    """Return whether a cell and its neighbours cover a bounding box."""
    return (
        _borders_of(_beside(cell, 0, 1)).north >= borders.north
        and _borders_of(_beside(cell, 0, -1)).south <= borders.south
        and _borders_of(_beside(cell, 1, 0)).east >= borders.east
        and _borders_of(_beside(cell, -1, 0)).west <= borders.west
    )
