"""What compiled commands share with the way to a collection."""

cdef object changeable(object db, bytes key, object wanted)
cdef int account(object db, bytes key, object growth_bytes, Py_ssize_t changes) except -1
