cimport cython

from kvservice.keyspace.values cimport cost_of

# Sizes stay Python integers, because a client's number can be one.

cdef class StoredSizes:
    cdef public object db


cdef class PredictedSizes(StoredSizes):
    cdef public object databases
    cdef public dict own
    cdef public bint are_databases_mixed, has_looked_inside
    cdef public Py_ssize_t swappable_count
    cdef list _layers
    cdef object _added_bytes
    cdef dict _largest
    cdef set _moved, _filled

    @cython.locals(sizes=dict)
    cdef _size_in(self, db, key)
    cpdef resize(self, sizes)


@cython.final
cdef class GrowthCheck:
    cdef object _sizes, _string_bytes_max


cpdef stored_bytes(db, key)

@cython.locals(is_uncertain=bint, has_swapped=bint, mixes_databases=bint)
cpdef estimate_growth(PredictedSizes sizes, commands)
