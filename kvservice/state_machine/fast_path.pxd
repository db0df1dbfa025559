"""The part of the fast path that the compiled RESP front end calls."""

from cpython.object cimport PyObject
from libc.stdint cimport uint32_t
from kvservice.keyspace.database_compiled cimport Pending
from kvservice.state_machine.spec_table cimport Buffer, Command, SpecTable, Tally


cdef class FastPath:
    cdef object _db
    cdef list _values
    cdef list _expires
    cdef object _saver  # None also if the only saver is the key watcher, which saves nothing
    cdef object _interest
    cdef object _notifications
    cdef object _add_set
    cdef tuple _prefixes  # from ``Notifications.for_fast_sets``, like ``_add_set``; None before the first SET
    cdef long long _notify_ms
    cdef long long _now_ms
    cdef long long _stamp_ms
    cdef Pending _pending
    cdef Py_ssize_t hits
    cdef Py_ssize_t misses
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

    cdef int begin(self, object db, long long now_ms, long long stamp_ms, long long wall_clock_ms) except -1
    cdef int finish(self) except -1
    cdef int run(self, const Command* commands, int count, Buffer* out, int protocol) except -1
    cdef int _run(self, const Command* commands, int count, Buffer* out, int protocol) except -1
    cdef bint is_here(self, const Command* command) except -1
    cdef int _slot_of(self, const Command* command) except -2
    cdef bint _transact(self, const Command* whole, Buffer* out, int protocol) except -1
    cdef bint _write_atomically(self, const Command* whole, int protocol) except -1
    cdef bint _read_atomically(self, const Command* whole, int protocol) except -1
    cdef const char* _run_inside(self, const Command* whole, int protocol) except NULL
    cdef const char* store(self, const char* at, const char* end) except NULL
    cdef int _take_lists(self) except -1
    cdef bint _is_watched(self, object key) except -1
    cdef int _follow_use(self, long long wall_clock_ms) except -1
    cdef int _gets(self, const Command* commands, const unsigned* slots, int count, Buffer* out, int protocol) except -1
    cdef bint _put_value(self, PyObject* found, Buffer* out, int protocol) except -1
    cdef bint _find(self, const char* key, Py_ssize_t size, unsigned slot, PyObject** found) except -1
    cdef bint _needs_notification(self, object key, PyObject* expiry_times) except -1
    cdef int _set(self, unsigned slot, object key, object value) except -1
    cdef int _touch_all(self, const Command* command) except -1
    cdef void _touch(self, const char* key, Py_ssize_t size, bint is_read) noexcept
