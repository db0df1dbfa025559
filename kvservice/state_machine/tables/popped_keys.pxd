cimport cython


@cython.final
cdef class PoppedKeys:
    cdef readonly dict origins
    cdef public object on_use, receipts

    cpdef find(self, db, key)
    cpdef hold(self, db, key, expiry_ms, expired_ms)
    cpdef release(self, origin)
    cdef _add(self, origin)
    cdef _remove(self, origin)
