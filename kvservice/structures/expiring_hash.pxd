cimport cython

from kvservice.structures.packed cimport Hash, SortedSet, remove_member, value_of


@cython.final
@cython.no_gc
cdef class _Summed:
    cdef readonly SortedSet deadlines
    cdef public object weights


@cython.final
@cython.no_gc
cdef class ExpiringHash:
    cdef readonly Hash fields
    cdef object _deadlines


cdef SortedSet _deadlines_of(ExpiringHash value)
