"""What compiled commands share with the way to a collection."""

from cpython.object cimport PyObject

cdef enum State:
    MISSING
    FOUND
    UNUSUAL

cdef int look(object db, bytes key, PyObject **value) except -1
cdef object changeable(object db, bytes key, object wanted)
cdef int account(object db, bytes key, object value, object cost_before, Py_ssize_t changes) except -1
