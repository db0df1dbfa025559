cimport cython

from kvservice.commands.base.arguments cimport integer, upper
from kvservice.commands.base.collections cimport found, read
from kvservice.state_machine.context cimport Context


@cython.final
cdef class Reading:
    cdef readonly Py_ssize_t ids_at
    cdef readonly bint keeps_pending
    cdef readonly object block_ms, claim_ms, consumer, count, group, keys

    cdef _read(self, args, bint of_group, int level)
    cdef _read_streams(self, args, Py_ssize_t first, bint of_group)
