"""Prints a double as Redis 7.2 does: the fewest digits that read back the same, and integers without a point.

The choice between plain and scientific notation is fpconv's, which is not Python's.
Reference: Steele and White, "How to print floating-point numbers accurately", 1990; redis/deps/fpconv.
"""

from cpython.conversion cimport PyOS_double_to_string
from cpython.mem cimport PyMem_Free
from libc.math cimport fabs, isinf, isnan, signbit
from libc.stdint cimport uint64_t
from libc.stdlib cimport atoi
from libc.string cimport memcpy, memset

from kvservice.protocol.integers cimport digits_before

cdef enum:
    DOUBLE_BYTES_MAX = 32


cdef inline int write_whole(char* text, uint64_t number) noexcept:
    cdef char[20] digits
    cdef char* first = digits_before(digits + 20, number)
    memcpy(text, first, digits + 20 - first)
    return digits + 20 - first


cdef inline int shortest_digits(double number, char* digits, int* power) except -1:
    """Write the digits of a positive number without zeros at either end, and the last one's power of ten.

    Return how many they are.
    """
    cdef uint64_t bits, one, rest, margin = 1
    cdef int count = 0, shift
    cdef char* printed
    cdef char* at
    cdef char digit
    memcpy(&bits, &number, 8)
    shift = 1076 - <int>(bits >> 52)
    power[0] = 0
    if 1 < shift <= 60 and number != <double><uint64_t>number:
        # The fraction fits into 64 bits, in units of half the distance to the next double.
        one = <uint64_t>1 << shift
        rest = (bits << 12 >> 11 | <uint64_t>1 << 53) & (one - 1)
        if number >= 1:
            count = write_whole(digits, <uint64_t>number)
        while rest >= margin and rest + margin <= one:
            rest, margin = 10 * rest, 10 * margin
            digit, rest = <char>(rest >> shift), rest & (one - 1)
            if rest + margin > one and (rest >= margin or 2 * rest + (digit & 1) > one):
                digit += 1
            digits[count] = c"0" + digit
            count += count > 0 or digit > 0
            power[0] -= 1
        return count
    at = printed = PyOS_double_to_string(number, c"r", 0, 0, NULL)
    shift = 0
    while at[0] and at[0] != c"e":
        if at[0] == c".":
            shift = 1
        else:
            digits[count] = at[0]
            count += count > 0 or at[0] != c"0"
            power[0] -= shift
        at += 1
    power[0] += atoi(at + 1) if at[0] else 0
    PyMem_Free(printed)
    while digits[count - 1] == c"0":
        count -= 1
        power[0] += 1
    return count


cdef inline int write_double(char* text, double number) except -1:
    """Write at most DOUBLE_BYTES_MAX bytes; return how many."""
    cdef char[DOUBLE_BYTES_MAX] digits
    cdef int size = signbit(number) != 0, count, power = 0, exponent
    if isnan(number):
        memcpy(text, "nan", 3)
        return 3
    text[0] = c"-"
    number = fabs(number)
    # Redis prints a whole number as an integer up to half of the int64 range.
    if number <= <double>(<uint64_t>1 << 62) and number == <double><long long>number:
        return size + write_whole(text + size, <long long>number)
    if isinf(number):
        memcpy(text + size, "inf", 3)
        return size + 3
    count = shortest_digits(number, digits, &power)
    exponent = power + count - 1
    text += size
    if 0 <= power < 8:
        memcpy(text, digits, count)
        memset(text + count, c"0", power)
        return size + count + power
    if power < 0 and (power > -7 or -4 < exponent < 4):
        if exponent < 0:
            memset(text, c"0", 1 - exponent)
            text[1] = c"."
            memcpy(text + 1 - exponent, digits, count)
            return size + 1 - exponent + count
        memcpy(text, digits, exponent + 1)
        text[exponent + 1] = c"."
        memcpy(text + exponent + 2, digits + exponent + 1, -power)
        return size + count + 1
    text[0], text[1] = digits[0], c"."
    memcpy(text + 2, digits + 1, count - 1)
    count += count > 1
    text[count], text[count + 1] = c"e", c"-" if exponent < 0 else c"+"
    return size + count + 2 + write_whole(text + count + 2, -exponent if exponent < 0 else exponent)
