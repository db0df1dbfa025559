# cython: boundscheck=False, wraparound=False, cdivision=True, initializedcheck=False
"""Registers of HyperLogLogs: hashing elements, raising registers, and counting them.

registers.py has the layout and the references. The hash is MurmurHash64A.

Guarantees: the same bytes as Redis after the same commands. No argument is changed.
"""

from cpython.bytearray cimport PyByteArray_AS_STRING, PyByteArray_Resize
from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_FromStringAndSize, PyBytes_GET_SIZE
from kvservice.keyspace.database_compiled cimport bytes_of
from libc.stdint cimport uint8_t, uint16_t, uint64_t
from libc.string cimport memcpy, memmove, memset

cdef extern from *:
    """
    #define redan_trailing_zeros(word) __builtin_ctzll(word)
    """
    int redan_trailing_zeros(uint64_t word) noexcept nogil

cdef enum:
    REGISTERS = 1 << 14
    HEAD_BYTES = 16
    ENCODING_AT = 4
    DENSE = 0
    DENSE_BYTES = HEAD_BYTES + REGISTERS * 6 // 8
    SPARSE_VALUE_MAX = 32
    SPARSE_RUN_MAX = 4
    SHORT_ZEROS_MAX = 64
    MERGED_RUNS = 5  # after a change, Redis checks this many runs for neighbours that can be merged
    GROWTH_MAX = 3  # bytes by which one more register lengthens a sparse string
    DAMAGED = -1
    TOO_LARGE = -2

cdef uint64_t FACTOR = 0xC6A4A7935BD1E995ULL


cdef int _register_of(const uint8_t* text, size_t size, int* value) noexcept nogil:
    """Return the register of an element, and to which value it raises it."""
    cdef uint64_t word, hashed = 0xADC83B19ULL ^ (size * FACTOR)
    while size >= 8:
        memcpy(&word, text, 8)
        word *= FACTOR
        word = (word ^ (word >> 47)) * FACTOR
        hashed = (hashed ^ word) * FACTOR
        text += 8
        size -= 8
    if size:
        word = 0
        memcpy(&word, text, size)
        hashed = (hashed ^ word) * FACTOR
    hashed = (hashed ^ (hashed >> 47)) * FACTOR
    hashed ^= hashed >> 47
    # A sentinel bit above the 50 others ends the run of zeros if all of them are zero.
    value[0] = redan_trailing_zeros(hashed >> 14 | <uint64_t>1 << 50) + 1
    return hashed & (REGISTERS - 1)


# -- sparse strings ------------------------------------------------------------------------------------------------


cdef inline bint _is_value(uint8_t byte) noexcept nogil:
    return byte >> 7


cdef inline bint _is_long(uint8_t byte) noexcept nogil:
    """Return whether a run of zeros has two bytes."""
    return byte >> 6 == 1


cdef inline int _length_at(const uint8_t* at, const uint8_t* end) noexcept nogil:
    """Return how many registers a run has."""
    if _is_value(at[0]):
        return (at[0] & 3) + 1
    if _is_long(at[0]):
        return ((at[0] & 63) << 8 | (at[1] if at + 1 < end else 0)) + 1
    return at[0] + 1


cdef inline int _value_at(const uint8_t* at) noexcept nogil:
    return (at[0] >> 2 & 31) + 1 if _is_value(at[0]) else 0


cdef inline int _put_run(uint8_t* at, int value, int length) noexcept nogil:
    """Write a run; return how many bytes it has."""
    if value:
        at[0] = <uint8_t>(0x80 | (value - 1) << 2 | (length - 1))
        return 1
    if length <= SHORT_ZEROS_MAX:
        at[0] = <uint8_t>(length - 1)
        return 1
    at[0] = <uint8_t>(0x40 | (length - 1) >> 8)
    at[1] = <uint8_t>(length - 1)
    return 2


cdef int _raise_in_runs(uint8_t* text, Py_ssize_t* size, int register, int value, Py_ssize_t bytes_max) noexcept nogil:
    """Raise a register of a sparse string that has room for GROWTH_MAX more bytes.

    Return 1 if it was lower, 0 if not, DAMAGED, or TOO_LARGE if the string has to become a dense one first.
    """
    cdef uint8_t* end = text + size[0]
    cdef uint8_t* at = text + HEAD_BYTES
    cdef uint8_t* before = at
    cdef uint8_t[5] runs
    cdef int start = 0, length = 0, old, old_bytes, new_bytes = 0, left = MERGED_RUNS
    if value > SPARSE_VALUE_MAX:
        return TOO_LARGE
    while at < end:
        length = _length_at(at, end)
        if register < start + length:
            break
        start += length
        before = at
        at += 2 if _is_long(at[0]) else 1
    if at >= end:
        return DAMAGED
    old = _value_at(at)
    if old >= value:
        return 0
    old_bytes = 2 if _is_long(at[0]) else 1
    if start < register:
        new_bytes = _put_run(runs, old, register - start)
    new_bytes += _put_run(runs + new_bytes, value, 1)
    if register + 1 < start + length:
        new_bytes += _put_run(runs + new_bytes, old, start + length - register - 1)
    if new_bytes > old_bytes and size[0] + new_bytes - old_bytes > bytes_max:
        return TOO_LARGE
    if at + old_bytes < end:
        memmove(at + new_bytes, at + old_bytes, end - at - old_bytes)
    memcpy(at, runs, new_bytes)
    end += new_bytes - old_bytes
    at = before
    while at + 1 < end and left:
        left -= 1
        if (
            _is_value(at[0]) and _is_value(at[1]) and at[0] >> 2 == at[1] >> 2
            and (at[0] & 3) + (at[1] & 3) + 2 <= SPARSE_RUN_MAX
        ):
            at[1] += (at[0] & 3) + 1
            memmove(at, at + 1, end - at - 1)
            end -= 1
        else:
            at += 2 if _is_long(at[0]) else 1
    size[0] = end - text
    return 1


# -- dense strings -------------------------------------------------------------------------------------------------


cdef inline bint _raise_in_bits(uint8_t* text, int register, int value) noexcept nogil:
    """Raise a register of a dense string; return whether it was lower."""
    cdef uint8_t* at = text + HEAD_BYTES + register * 6 // 8
    cdef int shift = register * 6 & 7
    cdef bint is_split = shift > 2
    cdef int pair = at[0] | (at[1] << 8 if is_split else 0)
    if (pair >> shift & 63) >= value:
        return False
    pair = (pair & ~(63 << shift)) | value << shift
    at[0] = <uint8_t>pair
    if is_split:
        at[1] = <uint8_t>(pair >> 8)
    return True


cdef bint _unite(uint8_t* registers, const uint8_t* text, Py_ssize_t size) noexcept nogil:
    """Raise registers of a byte each to those of a string; False if that is damaged."""
    cdef const uint8_t* at = text + HEAD_BYTES
    cdef const uint8_t* end = text + size
    cdef int register = 0, value, length
    cdef unsigned four
    if text[ENCODING_AT] == DENSE:
        for register in range(0, REGISTERS, 4):
            four = at[0] | at[1] << 8 | at[2] << 16
            registers[register] = max(registers[register], <uint8_t>(four & 63))
            registers[register + 1] = max(registers[register + 1], <uint8_t>(four >> 6 & 63))
            registers[register + 2] = max(registers[register + 2], <uint8_t>(four >> 12 & 63))
            registers[register + 3] = max(registers[register + 3], <uint8_t>(four >> 18))
            at += 3
        return True
    while at < end:
        value, length = _value_at(at), _length_at(at, end)
        if register + length > REGISTERS:
            return False
        if value:
            for register in range(register, register + length):
                registers[register] = max(registers[register], <uint8_t>value)
            register += 1
        else:
            register += length
        at += 2 if _is_long(at[0]) else 1
    return register == REGISTERS


# -- what Python calls ---------------------------------------------------------------------------------------------


cdef class _Text:
    """A string whose registers rise."""

    cdef bytearray buffer
    cdef uint8_t* text
    cdef Py_ssize_t size
    cdef Py_ssize_t room
    cdef Py_ssize_t sparse_bytes_max

    def __cinit__(self, text, Py_ssize_t sparse_bytes_max):
        self.buffer = bytearray(text)
        self.size = self.room = len(self.buffer)
        self.sparse_bytes_max = sparse_bytes_max
        self.text = <uint8_t*>PyByteArray_AS_STRING(self.buffer)

    cdef int resize(self, Py_ssize_t room) except -1:
        PyByteArray_Resize(self.buffer, room)
        self.room = room
        self.text = <uint8_t*>PyByteArray_AS_STRING(self.buffer)
        return 0

    cdef int raise_one(self, int register, int value) except -2:
        """Return 1 if a register was lower, 0 if not, or DAMAGED."""
        cdef int change
        if self.text[ENCODING_AT] != DENSE:
            if self.size + GROWTH_MAX > self.room:
                self.resize(self.size + self.size // 2 + GROWTH_MAX)
            change = _raise_in_runs(self.text, &self.size, register, value, self.sparse_bytes_max)
            if change != TOO_LARGE:
                return change
            if not self.become_dense():
                return DAMAGED
        return _raise_in_bits(self.text, register, value)

    cdef bint become_dense(self) except *:
        cdef uint8_t[REGISTERS] registers
        cdef int register
        memset(registers, 0, REGISTERS)
        if not _unite(registers, self.text, self.size):
            return False
        self.resize(DENSE_BYTES)
        self.size = DENSE_BYTES
        memset(self.text + HEAD_BYTES, 0, DENSE_BYTES - HEAD_BYTES)
        self.text[ENCODING_AT] = DENSE
        for register in range(REGISTERS):
            if registers[register]:
                _raise_in_bits(self.text, register, registers[register])
        return True

    cdef bytearray taken(self):
        """Return the string."""
        if self.room != self.size:
            self.resize(self.size)
        return self.buffer


def with_elements(text, args, Py_ssize_t first, Py_ssize_t sparse_bytes_max):
    """Add the arguments from ``first`` on; return the new string and how often a register rose."""
    cdef _Text raised = _Text(text, sparse_bytes_max)
    cdef Py_ssize_t at, changes = 0
    cdef int register, value = 0, change
    cdef bytes element
    for at in range(first, len(args)):
        element = args[at]
        register = _register_of(<const uint8_t*>PyBytes_AS_STRING(element), PyBytes_GET_SIZE(element), &value)
        change = raised.raise_one(register, value)
        if change < 0:
            return bytearray(text), change
        changes += change
    return raised.taken(), changes


def with_registers(text, bytes registers, Py_ssize_t sparse_bytes_max):
    """Return a string whose registers are at least as high as these. It is not damaged."""
    cdef _Text raised = _Text(text, sparse_bytes_max)
    cdef const uint8_t* values = <const uint8_t*>PyBytes_AS_STRING(registers)
    cdef int register
    for register in range(REGISTERS):
        if values[register]:
            raised.raise_one(register, values[register])
    return raised.taken()


def united(bytes registers, text):
    """Return the higher one of each two registers, of which one side is a string; None if that is damaged."""
    cdef bytes higher = PyBytes_FromStringAndSize(PyBytes_AS_STRING(registers), REGISTERS)
    return higher if _unite(<uint8_t*>PyBytes_AS_STRING(higher), bytes_of(text), len(text)) else None


def histogram(bytes registers) -> list:
    """Return how many registers have each value."""
    cdef const uint8_t* values = <const uint8_t*>PyBytes_AS_STRING(registers)
    cdef int[64] counts
    cdef int at
    memset(counts, 0, sizeof(counts))
    for at in range(REGISTERS):
        counts[values[at] & 63] += 1
    return [counts[at] for at in range(64)]
