"""Reads and writes decimal integers as RESP and stored values spell them."""

from libc.stdint cimport INT64_MAX, uint64_t


cdef inline bint spells_integer(const char* text, Py_ssize_t size, long long* value) noexcept nogil:
    """Return whether a text is a canonical 64-bit integer: no spaces, plus sign or leading zeros."""
    cdef Py_ssize_t at, first = size > 0 and text[0] == c"-"
    cdef uint64_t magnitude = 0
    if first == size or size - first > 19 or (text[first] == c"0" and size > 1):
        return False
    for at in range(first, size):
        if not c"0" <= text[at] <= c"9":
            return False
        magnitude = 10 * magnitude + <uint64_t>(text[at] - c"0")
    if magnitude > <uint64_t>INT64_MAX + first:
        return False
    value[0] = <long long>(0 - magnitude) if first else <long long>magnitude
    return True


cdef inline char* digits_before(char* end, uint64_t number) noexcept nogil:
    """Write a number that ends at ``end``; return its start."""
    while True:
        end -= 1
        end[0] = <char>(48 + number % 10)
        number //= 10
        if not number:
            return end
