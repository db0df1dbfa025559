cimport cython
from libc.stdint cimport uint64_t

from kvservice.keyspace.database cimport Clock
from kvservice.state_machine.context cimport Context
from kvservice.state_machine.journal cimport Journal
from kvservice.state_machine.reply_hash cimport with_reply

cdef Py_ssize_t ARGUMENT_BYTES

cpdef Py_ssize_t logged_bytes(args) except -1
@cython.locals(size_bytes=Py_ssize_t)
cpdef Py_ssize_t bytes_in(args) except -1


@cython.final
cdef class FixedKeys:
    cdef Py_ssize_t _last, step
    cdef bint keeps_values

    cdef Py_ssize_t end_in(self, args) except? -1


@cython.final
cdef class Draft:
    cdef readonly Context context
    cdef readonly Journal journal
    cdef readonly list misses, writes
    cdef readonly object selected
    cdef readonly Py_ssize_t size_bytes
    cdef uint64_t _answers
    cdef bint _follows_watches, _is_exact, _is_read_only
    cdef dict _fixed_keys
    cdef list _deferred, _keyless, _missed
    cdef object _committed_time, _digest, _indexes, _machine, _stamp_ms, _tables, _watcher

    cdef _reset(self)
    cdef _enter(self)
    cdef _attach_watchers(self)
    cpdef read(self, spec, args)
    @cython.locals(keys=FixedKeys, at=Py_ssize_t, end=Py_ssize_t, is_journaled=bint)
    cpdef write(self, spec, args)
    cdef _run(self, spec, args)
    cdef _save(self, db, key, bint keeps_value)
    cdef _write_any(self, db, spec, args)
    cdef _select(self, db)
    cpdef catch_up(self)
