cimport cython


cdef class Submission:
    cdef public object args, batch, client, is_stale
    cdef public Py_ssize_t database
    cdef public double due_s, ends_s
    cdef public bint is_cancelled

    cpdef answer(self, reply, index)


@cython.final
cdef class CallBatches:
    cdef public object machine, this_node, ids, timers, connections, loop, on_answered
    cdef public list spare
    cdef object _table
    cdef dict _sharing, _groups
    cdef list _alone
    cdef bint _is_flush_due

    cpdef add(self, Submission submission)
    cdef _sharing_spec(self, args)
