cimport cython

from kvservice.keyspace.slots cimport slot_of
from kvservice.observability.monotonic cimport now_ns
from kvservice.state_machine.draft cimport Draft, FixedKeys, bytes_in


@cython.final
cdef class _Usage:
    cdef object spec, prefixes
    cdef FixedKeys keys
    cdef tuple allowed
    cdef Py_ssize_t arity_min, arity_max
    cdef bint deny_oom, has_no_keys, is_publish, is_write, may_grow, runs_on_node
    cdef long long calls, spent_ns

    @cython.locals(at=Py_ssize_t, end=Py_ssize_t)
    cdef bint is_in_slot(self, list args, Py_ssize_t slot) except -1
    @cython.locals(at=Py_ssize_t, end=Py_ssize_t)
    cdef bint is_allowed_by(self, list args, prefixes) except -1


@cython.final
cdef class ScriptCommands:
    cdef readonly bint has_written, is_short_of_memory
    cdef readonly object added_bytes
    cdef public object last_error
    cdef Draft _draft
    cdef dict _plain_by_name, _usages
    cdef list _used
    cdef bint _is_read_only
    cdef Py_ssize_t _short_bytes, _written_bytes_max
    cdef object _host, _largest_bytes, _observer, _prefixes, _refusals, _replies, _session, _slot, _stats
    cdef object _table, _work

    cpdef begin_script(self, session, work, slot=*)
    @cython.locals(usage=_Usage)
    cdef _call(self, list args)
    cdef bint _needs_no_check(self, _Usage usage, list args) except -1
    cdef _check_and_run(self, list args)
    cdef _reject(self, spec, error)
    cdef _refusal_of_memory(self)
    cdef _may(self, args)
    @cython.locals(started_ns=cython.longlong)
    cdef _run(self, _Usage usage, args)
    cdef _run_on_node(self, spec, args)
    cdef _count_growth(self, spec, args)
    cdef _too_much_written(self)
    cdef _Usage _usage_of(self, spec)
    @cython.locals(usage=_Usage)
    cpdef update_statistics(self)
