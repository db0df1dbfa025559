# cython: boundscheck=False, wraparound=False, binding=False
"""Matches names against a glob pattern that protocol/glob has split at its stars, or against prefixes."""

cimport cython
from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_GET_SIZE
from libc.string cimport memcmp

cdef extern from "Python.h":
    void* item_of "PyTuple_GET_ITEM"(object items, Py_ssize_t at) noexcept


@cython.final
cdef class Segments:
    """The parts of a pattern between its stars. Calling it tests a name."""

    def __cinit__(self, tuple segments not None):
        for segment in segments:
            for item in <tuple?>segment:
                if len(<bytes?>item) not in (1, 256):
                    raise ValueError("an item is a byte, or a table of all bytes")
            self._length_min += len(segment)
        if not segments:
            raise ValueError("a pattern has a segment")
        if len(segments) > 1:
            # No star matches the empty name in Redis; callers treat the pattern "*" as no pattern.
            self._length_min = max(self._length_min, 1)
        self._segments = segments

    def __call__(self, name, /):
        return self.match(name, len(name))

    cdef bint match(self, const unsigned char* name, Py_ssize_t size) noexcept:
        cdef Py_ssize_t at, last = len(self._segments) - 1
        if size < self._length_min or not _begins_with(name, <tuple>item_of(self._segments, 0)):
            return False
        if not last:
            return size == self._length_min
        cdef const unsigned char* end = name + size - len(<tuple>item_of(self._segments, last))
        if not _begins_with(end, <tuple>item_of(self._segments, last)):
            return False
        name += len(<tuple>item_of(self._segments, 0))
        for at in range(1, last):
            segment = <tuple>self._segments[at]
            while end - name >= len(segment) and not _begins_with(name, segment):
                name += 1
            if end - name < len(segment):
                return False
            name += len(segment)
        return True


cdef inline bint _begins_with(const unsigned char* name, tuple segment) noexcept:
    """Return whether a segment matches the start of a name that is at least as long."""
    cdef Py_ssize_t at
    cdef const unsigned char* item
    for at in range(len(segment)):
        item = <const unsigned char*>PyBytes_AS_STRING(<object>item_of(segment, at))
        if item[0] != name[at] if PyBytes_GET_SIZE(<object>item_of(segment, at)) == 1 else not item[name[at]]:
            return False
    return True


cdef bint has_prefix(tuple prefixes, const char* key, Py_ssize_t size) noexcept:
    """Return whether a key starts with one of the prefixes, or matches a function among them (node/acl/prefixes)."""
    cdef Py_ssize_t length
    for prefix in prefixes:
        if type(prefix) is not bytes:
            if prefix(key[:size]) is not None:
                return True
            continue
        length = PyBytes_GET_SIZE(prefix)
        if length <= size and memcmp(key, PyBytes_AS_STRING(prefix), length) == 0:
            return True
    return False


def is_covered(tuple prefixes not None, bytes key not None):
    """``has_prefix`` for Python."""
    return has_prefix(prefixes, key, len(key))
