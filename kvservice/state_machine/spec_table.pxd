"""Shared by the compiled RESP front end and the fast path: parsed commands, and the buffer for replies."""

from cpython.object cimport PyObject
from libc.stdint cimport uint16_t, uint32_t, uint64_t
from libc.string cimport memcpy

from kvservice.state_machine.call_state cimport CallState

cdef enum Kind:
    OTHER = -1  # some other command, or no command in its canonical encoding
    CUT = 0  # the bytes end before the command does
    CALL = 1  # a command in the spec table, run by its Python function
    POP = 2  # a command in the spec table that blocks if it finds nothing, with these arguments
    TRANSACTION = 3  # MULTI, commands of the kind CALL, and EXEC

cdef enum:
    SPECS_MAX = 320
    PLACES = 1024  # size of the hash table of names; a power of two
    NAME_MAX = 24
    PING_SPEC = 0
    MULTI_SPEC = 1
    EXEC_SPEC = 2
    MULTI_BYTES = 15  # in RESP
    EXEC_BYTES = 14


cdef struct Spec:
    char[NAME_MAX] name  # in capitals; that of a subcommand is like XINFO|STREAM
    bint is_subcommand
    Py_ssize_t name_size
    Py_ssize_t count_min  # of arguments, including the name
    Py_ssize_t count_max
    bint is_write
    bint deletes_keys
    bint deny_oom
    bint is_quick  # it runs even after ``SpecTable.until_ns``
    bint needs_leader
    bint moves_data
    bint returns_data
    bint is_checked  # admission has to look at the values that it names
    bint always_batched  # except where ``cut`` sees that it adds about its own size
    bint touches_keys
    Py_ssize_t first_key  # the position of the first key, or of the channel; 0 if there is none, or ``finds_keys``
    Py_ssize_t last_key  # a negative one counts from the end
    Py_ssize_t key_step
    bint finds_keys  # only ``keys_found`` knows them
    bint finds_slot  # only state_machine/slot_check knows it
    bint is_pop  # it blocks if it finds nothing
    bint may_wait  # it blocks if, and only if, BLOCK is among its arguments
    PyObject* name_object
    PyObject* run
    PyObject* command


cdef struct Specs:
    int count
    Spec[SPECS_MAX] specs
    uint16_t[PLACES] places  # hash table from name to spec number + 1; 0 is a free position


cdef struct Tally:
    int kinds
    uint16_t[SPECS_MAX] seen
    uint32_t[SPECS_MAX] counts


cdef struct Bounds:
    Py_ssize_t key_bytes_max
    Py_ssize_t text_bytes_max
    const Specs* specs  # the commands that are accepted as CALL
    bint takes_transactions


cdef struct Command:
    int kind
    int spec  # its number in the spec table
    bint is_write
    bint is_checked  # it, or a command inside, needs a check with these arguments
    bint moves_data
    bint returns_data  # of TRANSACTION: a command inside does, so that admission has to look at its keys
    const char* key  # the first one
    Py_ssize_t key_size
    const char* text  # of CALL and POP: where the first argument's header begins; of TRANSACTION: the first command
    Py_ssize_t text_size  # of CALL and POP: how many arguments there are; of TRANSACTION: how many commands
    const char* end


cdef struct Keys:
    const char* key  # the current key, set by ``next_key``
    Py_ssize_t key_size
    const char* place
    const char* end
    Py_ssize_t step
    Py_ssize_t left  # arguments up to the last key


cdef struct Buffer:
    char* content
    size_t size
    size_t room


cdef char* reserve(Buffer* out, size_t more) except NULL
cdef int put_number(Buffer* out, char mark, long long value) except -1
cdef int put_reply(object reply, Buffer* out, int protocol) except -1
cdef int read_bulk(
    const char** place, const char* end, Py_ssize_t size_max, const char** text, Py_ssize_t* size
) noexcept nogil
cdef int cut(const char* at, const char* end, const Bounds* bounds, Command* command) noexcept nogil
cdef void cut_again(const char* at, const char* end, const Specs* specs, Command* command) noexcept nogil
cdef Py_ssize_t ping_size(const char* at, const char* end) noexcept nogil
cdef const char* end_of_command(const char* at, const char* end, const char** name, Py_ssize_t* size) noexcept nogil
cdef list arguments_of(const Command* command, const Specs* specs)
cdef object keys_found(const Command* command, const Specs* specs)
cdef void begin_keys(Keys* keys, const Command* command, const Specs* specs) noexcept nogil
cdef bint next_key(Keys* keys) noexcept nogil
cdef void note(Tally* tally, int spec) noexcept nogil
cdef list taken(Tally* tally)


cdef inline int put(Buffer* out, const char* text, size_t size) except -1:
    """Append bytes."""
    memcpy(reserve(out, size), text, size)
    out.size += size
    return 0


cdef inline int write_digits(uint64_t number, char* text) noexcept nogil:
    """Write a number in decimal digits; return how many."""
    cdef char[20] backwards
    cdef int count = 0, at
    while True:
        backwards[count] = <char>(48 + number % 10)
        count += 1
        number //= 10
        if number == 0:
            break
    for at in range(count):
        text[at] = backwards[count - 1 - at]
    return count


cdef inline int put_bulk(Buffer* out, const char* text, size_t size) except -1:
    cdef char* start = reserve(out, size + 32)
    cdef char* at = start
    at[0] = c"$"
    at += 1 + write_digits(size, at + 1)
    memcpy(at, "\r\n", 2)
    memcpy(at + 2, text, size)
    memcpy(at + 2 + size, "\r\n", 2)
    out.size += at + size + 4 - start
    return 0


cdef inline int put_null(Buffer* out, int protocol) except -1:
    return put(out, "_\r\n", 3) if protocol == 3 else put(out, "$-1\r\n", 5)


cdef class LoggedCommand:
    cdef Spec spec
    cdef object _kept
    cdef bint is_simple
    cdef bint is_skipped
    cdef Py_ssize_t first_key, last_key, key_step  # ``first_key`` is 0 unless the positions decide the slot


cdef class SpecTable:
    cdef Specs specs
    cdef CallState _context
    cdef object _shards, _imports
    cdef object _error_reply
    cdef list _failures
    cdef object _ready_keys
    cdef object _waits
    cdef dict _ready  # ``_waits.ready``
    cdef object _note_slow
    cdef object session  # the client whose commands are running
    cdef bytes wait_name  # if the log has the running command as a REDAN.WAIT, the name of that; otherwise None
    cdef list empty_read  # set when a read is declined because it has to block: the command to block with
    cdef bint has_blocked  # set when such a command has found nothing, and so has no reply yet
    cdef public long long watched_ns
    cdef public long long until_ns  # from then on, ``answer`` leaves commands that may be slow to Python
    cdef public object on_overdue  # is called for each of those
    cdef long long _transaction_ns  # when the running transaction began; 0 outside one
    cdef long long _started_ns  # when the next command of ``answer`` begins, unless ``_has_untimed``
    cdef long long _tick_ns  # the kernel's last tick at that time
    cdef bint _has_untimed  # whether quick commands have run since then
    cdef list _kept
    cdef uint64_t _sum
    cdef list _answers

    cdef bytearray usable_slots(self)
    cdef object call(self, const Spec* spec, list args)
    cdef long long _restart_timer(self) noexcept
    cdef int begin_answers(self, object db) except -1
    cdef bint answer(self, const Command* command, Buffer* out, int protocol) except -1
    cdef bint is_overdue(self) noexcept
    cdef void begin_transaction(self) noexcept
    cdef int end_transaction(self, const Command* whole) except -1
