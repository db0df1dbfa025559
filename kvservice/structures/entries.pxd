from libc.stdint cimport uint64_t


cdef struct Id:
    uint64_t sequence
    uint64_t milliseconds


cdef Id id_of(object number) except *
cdef object number_of(Id entry)
cdef bytes packed(list texts)
