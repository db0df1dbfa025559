"""The part of the fast path that the compiled RESP front end calls."""

from libc.stdint cimport uint32_t
from kvservice.state_machine.spec_table cimport Buffer, Command, SpecTable, Tally


cdef class FastPath:
    cdef object _db
    cdef object _access
    cdef uint32_t* _recent  # of ``_access``, while that is not None
    cdef Py_buffer _cells  # of ``_access``, while that is not None
    cdef uint32_t _mask
    cdef uint32_t _step
    cdef uint32_t _minute
    cdef bint _counts_use
    cdef double _log_factor
    cdef uint32_t _decay_minutes
    cdef SpecTable calls
    cdef bytearray owned  # ``ShardTable.owned`` as of ``begin``; None without shards
    cdef Tally ran  # the commands that ``run`` has run; whoever counts them resets it
    cdef const char* stopped_at  # where ``run`` stopped within a transaction, else NULL; whoever reads it resets it
    cdef bytes begun_reply  # the replies of that transaction up to there
    cdef Buffer _inside  # the replies of the running transaction

    cdef int begin(self, object db, long long wall_clock_ms) except -1
    cdef int finish(self) except -1
    cdef int run(self, const Command* commands, int count, Buffer* out, int protocol) except -1
    cdef int prefetch(self, object db, const Command* commands, int count) except -1
    cdef int _run(self, const Command* commands, int count, Buffer* out, int protocol) except -1
    cdef bint is_here(self, const Command* command) except -1
    cdef int _slot_of(self, const Command* command) except -2
    cdef bint _transact(self, const Command* whole, Buffer* out, int protocol) except -1
    cdef bint _write_atomically(self, const Command* whole, int protocol) except -1
    cdef bint _read_atomically(self, const Command* whole, int protocol) except -1
    cdef const char* _run_inside(self, const Command* whole, int protocol) except NULL
    cdef int _follow_use(self, long long wall_clock_ms) except -1
    cdef int _touch_all(self, const Command* command) except -1
    cdef void _touch(self, const char* key, Py_ssize_t size, bint is_read) noexcept
