cimport cython


@cython.final
cdef class Messages:
    cdef dict _subscribers, _reserved
    cdef list _queued
    cdef object _patterns, _send, _call_soon

    cdef _matching(self, kind, channel)
    cdef list _audiences(self, kind, channel)


cdef _encoded_for(subscribers, head, text)

@cython.locals(size=Py_ssize_t)
cpdef with_string(head, text)
