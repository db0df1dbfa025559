cimport cython

from kvservice.dispatch.scripts.commands cimport ScriptCommands
from kvservice.state_machine.draft cimport Draft


cdef class LuaRuns:
    cdef readonly ScriptCommands commands
    cdef readonly Draft _draft
    cdef readonly object libraries, running, _host, _machine, _meter, _runner, _shards, _stats
    cdef readonly long long started_count
    cdef readonly bint is_loading
    cdef public object prepared, until_ns
    cdef public Py_ssize_t _replies_bytes_left, _undo_replies_bytes, _undo_writes

    @cython.locals(known=dict, written=Py_ssize_t, first=Py_ssize_t, end=Py_ssize_t, has_shards=bint)
    @cython.final
    cdef _run_each(self, call, db, spec, scripts, list replies, outer_slot, list quick_ns)
    @cython.final
    cdef _work_of(self, call, spec, args)
    @cython.final
    cdef _failed(self, reply, written)
    @cython.final
    cdef _count_failure(self, spec, error)
    cpdef _within_bound(self, reply)
    @cython.final
    cdef _examine(self, work)
