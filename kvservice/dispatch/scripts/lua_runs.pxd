cimport cython

from kvservice.dispatch.scripts.commands cimport ScriptCommands
from kvservice.observability.monotonic cimport now_ns
from kvservice.state_machine.context cimport Context
from kvservice.state_machine.draft cimport Draft

cdef Py_ssize_t PREFETCHED


cdef class LuaRuns:
    cdef readonly ScriptCommands commands
    cdef readonly Draft _draft
    cdef readonly object libraries, running, _host, _machine, _meter, _runner, _shards, _stats
    cdef readonly long long started_count
    cdef readonly bint is_loading
    cdef public object prepared
    cdef public long long until_ns
    cdef long long _quick_count, _quick_ns
    cdef public Py_ssize_t _replies_bytes_left, _undo_replies_bytes, _undo_writes

    @cython.locals(context=Context, known=dict, words=list, has_shards=bint, at=Py_ssize_t, end=Py_ssize_t)
    @cython.locals(written=Py_ssize_t, seed=cython.longlong, its_seed=cython.longlong, watched_ns=cython.longlong)
    @cython.locals(started_ns=cython.longlong, ended_ns=cython.longlong, written_bytes=Py_ssize_t)
    @cython.final
    cdef _run_each(self, call, db, spec, scripts, list replies, outer_slot)
    @cython.final
    cdef _work_of(self, call, spec, args)
    @cython.final
    cdef _failed(self, reply, written)
    @cython.final
    cdef _count_failure(self, spec, error)
    cpdef _within_bound(self, reply)
    @cython.final
    cdef _examine(self, work)


cdef _prefetch(database, scripts)
