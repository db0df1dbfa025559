cimport cython

cdef list _HEADS


cdef class RequestIdTable:
    cdef readonly object digest
    cdef readonly Py_ssize_t bytes_used
    cdef readonly object _answers, _held, _late_count, _level, _long, _newest_ms, _retries, _stamp_ms, _voters
    cdef readonly dict _by_slot, _late, _owners
    cdef readonly list _late_heap

    cpdef find(self, bytes request_id, arguments)
    cpdef first_reply(self, bytes logged_id, arguments)
    cpdef remember(self, logged_id, arguments, reply, slot=*)
    cpdef remember_encoded(self, bytes logged_id, arguments, reply, slot=*)
    cpdef load(self, answer)
    cpdef _make_room(self)
    @cython.final
    cdef _oldest(self)
    @cython.final
    cdef _remove(self, request_id)


cpdef bytes owner_of(bytes request_id)
cpdef encode_kept_reply(reply)
@cython.locals(size=Py_ssize_t, parts=list)
cpdef digest_of(db, command)
