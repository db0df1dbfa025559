from cpython.object cimport PyObject
from libc.stdint cimport uint64_t


cdef struct Id:
    uint64_t sequence
    uint64_t milliseconds


cdef Id id_of(object number) except *
cdef object number_of(Id entry)
cdef bytes packed(list texts)
cdef bytes shown(Id entry)
cdef Py_ssize_t measured(Id first, list fields, Id entry, list texts) except -1
cdef list replies_after(object entries, object known, Py_ssize_t count, list ids, Py_ssize_t bytes_max)
