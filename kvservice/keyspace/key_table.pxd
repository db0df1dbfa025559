cimport cython
from cpython.object cimport PyObject
from libc.stdint cimport int64_t, uint8_t, uint16_t, uint32_t, uint64_t

cdef enum:
    BUCKET_CAPACITY = 128  # The offsets in a bucket have 16 bits, which is enough for so many records of any size.
    DEPTH_MAX = 48
    PREFETCHED_MAX = 64  # The cells and records of so many keys fit into the first level of the cache.
    # A place has the slot, then the upper bits of the key's CRC-32, and then bits of its secret hash.
    SLOT_AT = 49
    CRC_AT = 27
    DROPPED_CRC_BITS = 10

cdef struct Node:  # a bucket, a branch, or empty
    uint8_t* data  # a bucket's cells and then its records; a branch's children; NULL if the node is empty
    uint16_t cells  # 0 unless it is a bucket
    uint16_t used  # a bucket's bytes of records, dead ones included; a branch's number of children
    uint16_t room, dead  # bytes that are allocated for records, and bytes of dead ones
    uint32_t keys, expiring
    int64_t earliest_ms  # no key below this node expires earlier
    uint64_t first  # the lowest place of this child; ignored for the first child, which begins with its parent

cdef struct Path:  # from the root to a bucket or an empty node
    int depth
    Node* nodes[DEPTH_MAX]

cdef struct Span:  # a range of places
    uint64_t first, end

cdef struct Text:
    const char* start
    Py_ssize_t size

cdef struct Entry:  # It borrows from the table, so any change invalidates it.
    Text key
    PyObject* long_key  # the key as an object, if the table has one; else NULL
    PyObject* value  # NULL for a short string or an integer
    int64_t expiry_ms


@cython.final
cdef class KeyTable:
    cdef Node root
    cdef readonly Py_ssize_t branch_bytes
    cdef uint32_t _bucket_keys_max, _children_max
    # The last lookup. A command asks for its key several times, and always with the same object.
    cdef bytes _key
    cdef uint64_t _hash
    cdef unsigned _slot
    cdef uint32_t* _cell  # the key's cell, or the free one that it would get; NULL without a bucket
    cdef uint8_t* _record  # NULL if the key is not stored
    cdef Path _path

    cpdef get(self, bytes key)
    cpdef object_at(self, bytes key)
    cpdef Py_ssize_t cost_at(self, bytes key) except? -2
    cpdef Py_ssize_t time_of(self, bytes key) except? -1
    cpdef Py_ssize_t slot_of(self, bytes key) except -1
    cpdef put(self, bytes key, value)
    cpdef set_time(self, bytes key, long long expiry_ms)
    cpdef remove(self, bytes key)
    cpdef prefetch_keys(self, keys, Py_ssize_t first, Py_ssize_t step)
    cdef void prefetch(self, const Text* keys, Py_ssize_t count) noexcept
    cdef Py_ssize_t read_bucket(self, Span* span, Entry* entries) noexcept
    cdef Py_ssize_t count_in(self, Py_ssize_t slot) noexcept
