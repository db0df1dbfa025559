cimport cython

from kvservice.state_machine.tables.popped_keys cimport PoppedKeys


@cython.final
cdef class BlockedClientTable:
    cdef readonly PoppedKeys popped
    cdef readonly Py_ssize_t bytes_used
    cdef readonly dict _waits, lives, lost_keys, ready
    cdef readonly object due_ms, popped_keys
    cdef public object are_together, expiry_at_pop, is_order_shared, may_block
    cdef public object on_due, on_end, on_refuse, on_take_back, on_taken, on_use, on_wake
    cdef Py_ssize_t _queued
    cdef bint _is_resuming
    cdef dict _by_place, _by_request, _offers, _refused, _reserved, _unsummed, _woken
    cdef list _deadlines, _resumed
    cdef object _digest, _given

    cpdef add(self, wait, level)
    cpdef bint end(self, name, reply) except -1
    cpdef keep_reply(self, context, blocking, wait, reply, bint may_be_delivered=*)
    cpdef take(self, BlockedClientTable other)
    cdef _add(self, wait, cost)
    cdef _count(self, wait, change)
    cdef _end_with_repetitions(self, wait, reply)
    cdef _find_due(self)
    cdef _keep(self, given)
