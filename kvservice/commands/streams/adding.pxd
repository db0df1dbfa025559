cimport cython

from kvservice.commands.base.arguments cimport integer, upper
from kvservice.commands.base.collections cimport closed, found, opened
from kvservice.state_machine.context cimport Context


@cython.final
cdef class Options:
    cdef Py_ssize_t id_at
    cdef bint is_approximate, makes_stream, names_sequence, trims
    cdef object entry_id, idempotent_id, length_max, limit, lowest_id, policy, producer

    cdef read(self, Context ctx, args, bint adds)
    cdef bint drops_references(self) except -1
    cdef _read(self, Context ctx, args, bint adds)
    cdef Py_ssize_t _read_newer(self, args, Py_ssize_t at, bint adds) except -1
    cdef Py_ssize_t _read_strategy(self, args, Py_ssize_t at) except -1
    cdef _read_id(self, bytes text)
