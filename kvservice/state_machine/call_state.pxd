cdef class CallState:
    cdef public Py_ssize_t hits, misses
    cdef public int protocol
