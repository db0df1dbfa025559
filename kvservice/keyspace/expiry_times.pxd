from cpython.object cimport PyObject
from libc.stdint cimport uint32_t


cdef struct Entry:
    PyObject* key  # NULL in a block's header and in a free entry
    long long time_ms  # in a header: the block's earliest time; in a free entry: the position of the next free one


cdef class ExpiryTimes:
    cdef Entry* _entries
    cdef uint32_t* _cells
    cdef long long* _groups  # the earliest time of each group of blocks; NULL in a table of one group
    cdef long long _earliest_ms
    cdef readonly uint32_t count
    cdef uint32_t _end  # the entries from here to ``_capacity`` were never used
    cdef uint32_t _capacity
    cdef uint32_t _first_free  # 0 if there is none
    cdef uint32_t _mask  # the number of cells, less one
    cdef uint32_t _used_cells  # including those of deleted keys

    cpdef Py_ssize_t time_of(self, key) except? -1
    cpdef set_time(self, key, long long time_ms)
    cpdef discard(self, key)
    cdef void prefetch(self) noexcept
    cdef bint find(self, object key, long long* time_ms) except -1
    cdef int put(self, object key, long long time_ms, bint adopts_key) except -1
    cdef bint remove(self, object key, long long* time_ms) except -1

    cdef uint32_t* _cell_of(self, object key) except? NULL
    cdef int _insert(self, object key, long long time_ms) except -1
    cdef void _link(self, uint32_t position) noexcept
    cdef int _reserve(self, size_t keys) except -1
    cdef void _time_added(self, uint32_t position) noexcept
    cdef void _time_removed(self, uint32_t position) noexcept
    cdef long long _earliest_in(self, uint32_t header) noexcept
    cdef int _reset_groups(self) except -1
    cdef long long _earliest_in_group(self, uint32_t first) noexcept
    cdef uint32_t _next_due(self, uint32_t position, long long now_ms) noexcept
