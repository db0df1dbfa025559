"""The bytes that an element takes in a listpack of Redis: its header, its content and its backlen.

Lists and streams count them to know when Redis would change an encoding or begin a node, and DUMP to write listpacks.
"""

from libc.stdint cimport int64_t, uint64_t

from kvservice.protocol.integers cimport spells_integer


cdef inline Py_ssize_t integer_element_bytes(int64_t number) noexcept nogil:
    if 0 <= number < 128:
        return 2
    # -128 has as many bits as 127.
    cdef uint64_t size = <uint64_t>(number if number >= 0 else ~number)
    if size < 1 << 12:
        return 3
    if size < 1 << 15:
        return 4
    if size < 1 << 23:
        return 5
    return 6 if size < <uint64_t>1 << 31 else 10


cdef inline int backlen_bytes(Py_ssize_t size) noexcept nogil:
    """Return the size of the backlen that follows a header and content of this size."""
    if size < 1 << 7:
        return 1
    if size < (1 << 14) - 1:
        return 2
    if size < (1 << 21) - 1:
        return 3
    return 4 if size < (1 << 28) - 1 else 5


cdef inline Py_ssize_t element_bytes(const char* text, Py_ssize_t size) noexcept nogil:
    cdef long long number = 0
    if spells_integer(text, size, &number):
        return integer_element_bytes(number)
    size += 1 if size < 1 << 6 else 2 if size < 1 << 12 else 5
    return size + backlen_bytes(size)
