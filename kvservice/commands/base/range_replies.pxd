from kvservice.state_machine.context cimport Context
from kvservice.structures.packed cimport Hash, Set, fill, resp_of

cpdef range_reply(Context ctx, value, Py_ssize_t first, Py_ssize_t count, bint names, bint values, bint backwards)
cdef _kind_of(value, bint has_pairs)
