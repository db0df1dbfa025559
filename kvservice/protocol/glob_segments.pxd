cimport cython


@cython.final
cdef class Segments:
    cdef tuple _segments
    cdef Py_ssize_t _length_min

    cdef bint match(self, const unsigned char* name, Py_ssize_t size) noexcept


cdef bint has_prefix(tuple prefixes, const char* key, Py_ssize_t size) noexcept
