# cython: cdivision=True, binding=False
"""Exact emulation of the 80-bit ``long double`` that Redis uses for INCRBYFLOAT and HINCRBYFLOAT on x86-64.

A Python float would answer 0.30000000000000004 for 0.1 + 0.2 where Redis answers 0.3, and the answer would be stored.
C's own ``long double`` differs between processors. So integers of 128 bits emulate the x87: a number is
mantissa × 2^exponent, with a 64-bit mantissa, rounded half to even. Only very long or large numbers need Python's.

Guarantees: parsing, adding and formatting are each rounded once and correctly, the same on every node and platform.
Leaves to the caller: turning None (infinity) and ValueError (not a number) into its errors.
Reference: Intel SDM volume 1, section 4.2.2; C11 7.22.1.3 (strtold) and 7.21.6.1 (``%.17Lf``).
"""

cimport cython
from libc.stdint cimport uint64_t

from kvservice.protocol.integers cimport digits_before

cdef extern from *:
    ctypedef unsigned long long Wide "unsigned __int128"
    int leading_zeros "__builtin_clzll"(uint64_t word) noexcept nogil

cdef enum:
    MANTISSA_BITS = 64
    EXPONENT_MAX = 16384  # the first power of two that is too large
    EXPONENT_MIN = -16445  # the power of two of the last bit of the smallest subnormal number
    # Beyond this the result is infinity or zero: 5,119 hexadecimal digits move it by 20,476 and the range is ±16,445.
    WRITTEN_EXPONENT_MAX = 40_000
    DIGIT_ROOM_BITS = 124  # a number of up to so many bits can take another digit
    FIVES_MAX = 27  # 5^27 has 63 bits, so a quotient of 128 bits by it has one more than a mantissa
    DIGITS_AT_ONCE = 4000  # Python refuses to convert more than 4,300 digits in one go

TEXT_BYTES_MAX = 5 * 1024 - 1
"""Redis copies the text into a buffer of 5 KiB before it reads it; the longest finite number prints 4,933 digits."""
DECIMALS = 17

cdef Py_ssize_t _TEXT_BYTES_MAX = TEXT_BYTES_MAX
cdef uint64_t _ONE_IN_DECIMALS = 10**DECIMALS
cdef object _BEYOND_DIGITS_AT_ONCE = pow(<object>10, <object>DIGITS_AT_ONCE)
cdef frozenset _INFINITIES = frozenset(b"inf +inf -inf infinity +infinity -infinity".split())


@cython.final
@cython.freelist(8)
cdef class LongDouble:
    """A finite number: ``mantissa * 2**exponent``."""

    cdef uint64_t _magnitude
    cdef bint _is_negative
    cdef readonly int exponent

    @property
    def mantissa(self):
        """Carries the sign, and has at most 64 bits."""
        return -<object>self._magnitude if self._is_negative else <object>self._magnitude


cdef LongDouble _number(uint64_t magnitude, int exponent, bint is_negative):
    cdef LongDouble number = LongDouble.__new__(LongDouble)
    number._magnitude, number.exponent, number._is_negative = magnitude, exponent, is_negative
    return number


ZERO = _number(0, 0, False)
LARGEST = _number(<uint64_t>-1, EXPONENT_MAX - MANTISSA_BITS, False)


def negated(LongDouble number not None, /):
    """Return the number with the other sign."""
    return _number(number._magnitude, number.exponent, not number._is_negative)


def parse(text, /):
    """Parse bytes to the nearest representable number, or return None for infinity.

    Raise ValueError for anything else: text around the number, NaN, and numbers out of range (too large, or not zero
    but rounded to it).
    """
    cdef const char* start = text
    cdef Py_ssize_t size = len(text)
    if not 0 < size <= _TEXT_BYTES_MAX:
        raise ValueError("empty or too long")
    # The zero byte after the text ends each of the loops below.
    cdef bint is_negative = start[0] == c"-"
    cdef const char* at = start + (is_negative or start[0] == c"+")
    cdef int base = 16 if at[0] == c"0" and at[1] | 32 == c"x" else 10
    at += 2 * (base == 16)
    cdef const char* digits = at
    cdef bint has_point = False, is_long = False
    cdef int digit, exponent = 0
    cdef Wide number = 0
    while True:
        digit = _digit_of(at[0])
        if digit < base:
            if number >> DIGIT_ROOM_BITS:
                is_long = True
            else:
                number = number * <Wide>base + <Wide>digit
            exponent -= has_point
        elif at[0] == c"." and not has_point:
            has_point = True
        else:
            break
        at += 1
    cdef Py_ssize_t digits_size = at - digits
    if digits_size == has_point:
        if text.lower() in _INFINITIES:
            return None
        raise ValueError("no digits")
    if base == 16:
        exponent *= 4
    if at[0] | 32 == (c"p" if base == 16 else c"e"):
        at = _after_exponent(at + 1, &exponent)
    if at != start + size:
        raise ValueError("not a number")
    if not number:
        return ZERO
    cdef LongDouble rounded
    if is_long or (base == 10 and not -FIVES_MAX <= exponent <= 0):
        rounded = _of_any_digits(digits[:digits_size].replace(b".", b""), base, exponent, is_negative)
    elif base == 16:
        rounded = _rounded(number, exponent, False, is_negative)
    else:
        rounded = _of_decimals(number, -exponent, is_negative)
    if rounded is None or not rounded._magnitude:
        raise ValueError("out of range")
    return rounded


def add(LongDouble left not None, LongDouble right not None, /):
    """Return the sum, or None if it is too large and so infinite."""
    if not left._magnitude:
        return right
    if not right._magnitude:
        return left
    if _top(left) < _top(right):
        left, right = right, left
    # Both get 127 bits, which leaves one for a carry.
    cdef Wide larger = <Wide>left._magnitude << (63 + leading_zeros(left._magnitude))
    cdef Wide whole = <Wide>right._magnitude << (63 + leading_zeros(right._magnitude))
    cdef int distance = min(_top(left) - _top(right), 127), exponent = _top(left) - 127
    cdef Wide smaller = whole >> distance
    # The lowest bit records that bits were lost, so that rounding sees no false tie.
    smaller |= <Wide>(smaller << distance != whole)
    if left._is_negative == right._is_negative:
        return _rounded(larger + smaller, exponent, False, left._is_negative)
    if larger > smaller:
        return _rounded(larger - smaller, exponent, False, left._is_negative)
    return _rounded(smaller - larger, exponent, False, right._is_negative)


def text_of_number(LongDouble number not None, /):
    """Format a number with up to 17 decimals, no exponent and no trailing zeros."""
    if number.exponent >= 0:
        head, tail = divmod(<object>number._magnitude << <object>number.exponent, _BEYOND_DIGITS_AT_ONCE)
        text = b"%d%04000d" % (head, tail) if head else b"%d" % tail
        return b"-" + text if number._is_negative and number._magnitude else text
    cdef Wide scaled = _shifted_right(<Wide>number._magnitude * <Wide>_ONE_IN_DECIMALS, -number.exponent, False)
    cdef uint64_t whole = <uint64_t>(scaled // <Wide>_ONE_IN_DECIMALS)
    cdef char[48] buffer
    cdef char* end = &buffer[47]
    # The added one makes leading zeros appear, and its place is that of the point.
    cdef char* point = digits_before(end, _ONE_IN_DECIMALS + <uint64_t>scaled - whole * _ONE_IN_DECIMALS)
    point[0] = c"."
    while end[-1] == c"0":
        end -= 1
    if end == point + 1:
        end = point
    cdef char* start = digits_before(point, whole)
    if number._is_negative and scaled != 0:
        start -= 1
        start[0] = c"-"
    return start[: end - start]


cdef inline int _digit_of(char byte) noexcept:
    """Return the value of a hexadecimal digit, or 16."""
    if c"0" <= byte <= c"9":
        return byte - c"0"
    return (byte | 32) - c"a" + 10 if c"a" <= byte | 32 <= c"f" else 16


cdef const char* _after_exponent(const char* at, int* exponent) noexcept:
    """Add a written exponent; return where it ends, or NULL if it has no digit."""
    cdef bint is_negative = at[0] == c"-"
    cdef int size = 0
    at += is_negative or at[0] == c"+"
    if _digit_of(at[0]) > 9:
        return NULL
    while _digit_of(at[0]) <= 9:
        size = min(10 * size + _digit_of(at[0]), <int>WRITTEN_EXPONENT_MAX)
        at += 1
    exponent[0] += -size if is_negative else size
    return at


cdef LongDouble _of_decimals(Wide number, int decimals, bint is_negative):
    """Return ``number / 10**decimals``, for up to FIVES_MAX decimals."""
    cdef int shift = 128 - _bit_length(number)
    cdef uint64_t fives = 1
    for _ in range(decimals):
        fives *= 5
    number <<= shift
    cdef Wide quotient = number // <Wide>fives
    return _rounded(quotient, -shift - decimals, quotient * <Wide>fives != number, is_negative)


cdef LongDouble _of_any_digits(digits, int base, int exponent, bint is_negative):
    """Return the digits times a power of 10, or of 2 if they are hexadecimal; None if that is too large."""
    numerator = int(digits[-DIGITS_AT_ONCE:], base)
    if len(digits) > DIGITS_AT_ONCE:
        numerator += int(digits[:-DIGITS_AT_ONCE], base) * pow(<object>base, <object>DIGITS_AT_ONCE)
    denominator = pow(<object>(2 if base == 16 else 10), <object>abs(exponent))
    if exponent > 0:
        numerator, denominator = numerator * denominator, 1
    cdef int shift = MANTISSA_BITS + 2 - numerator.bit_length() + denominator.bit_length()
    quotient, rest = divmod(numerator << <object>max(shift, 0), denominator << <object>max(-shift, 0))
    cdef uint64_t high = quotient >> 32, low = quotient & 0xFFFFFFFF
    return _rounded(<Wide>high << 32 | <Wide>low, -shift, rest != 0, is_negative)


cdef inline int _top(LongDouble number) noexcept:
    """Return the first power of two above a number that is not zero."""
    return number.exponent + MANTISSA_BITS - leading_zeros(number._magnitude)


cdef inline int _bit_length(Wide number) noexcept:
    if number >> 64:
        return 128 - leading_zeros(<uint64_t>(number >> 64))
    return 64 - leading_zeros(<uint64_t>number) if <uint64_t>number else 0


cdef Wide _shifted_right(Wide number, int bits, bint has_rest) noexcept:
    """Return ``number / 2**bits``, rounded half to even. With ``has_rest``, the number is a fraction greater."""
    if bits > 128:
        return 0
    cdef Wide halves = number >> (bits - 1)
    cdef bint is_up = halves & 1 != 0 and (has_rest or halves << (bits - 1) != number or halves & 2 != 0)
    return (halves >> 1) + <Wide>is_up


cdef LongDouble _rounded(Wide number, int exponent, bint has_rest, bint is_negative):
    """Return ``number * 2**exponent`` rounded to 80-bit precision, or None if it is too large.

    A number that is the quotient of a division with a rest must have more bits than a mantissa.
    """
    if not number:
        return ZERO
    cdef int surplus = max(_bit_length(number) - MANTISSA_BITS, EXPONENT_MIN - exponent)
    if surplus > 0:
        number = _shifted_right(number, surplus, has_rest)
        exponent += surplus
        if number >> MANTISSA_BITS:
            number >>= 1
            exponent += 1
    if _bit_length(number) + exponent > EXPONENT_MAX:
        return None
    return _number(<uint64_t>number, exponent, is_negative)
