# cython: boundscheck=False, wraparound=False, cdivision=True, initializedcheck=False, binding=False
"""Registers of HyperLogLogs: hashing elements, raising registers, and estimating the count.

registers.py has the layout and the references. The hash is MurmurHash64A.

Guarantees: the same bytes as Redis after the same commands. No argument is changed, except the union of ``united``.
"""

cimport cython
from cpython.bytearray cimport PyByteArray_AS_STRING, PyByteArray_FromStringAndSize, PyByteArray_Resize
from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_GET_SIZE
from kvservice.keyspace.string_buffers cimport bytes_of
from libc.math cimport INFINITY, sqrt
from libc.stdint cimport INT64_MIN, uint8_t, uint16_t, uint32_t, uint64_t
from libc.string cimport memcmp, memcpy, memmove, memset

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
    SPARSE = 1
    DENSE_BYTES = HEAD_BYTES + REGISTERS * 6 // 8
    GROUP_BYTES = 6  # eight registers of a dense string
    LONGEST_RUN = 51  # the highest value of a register: the 50 hash bits that do not select the register, plus one
    SPARSE_VALUE_MAX = 32
    SPARSE_RUN_MAX = 4
    SHORT_ZEROS_MAX = 64
    MERGED_RUNS = 5  # after a change, Redis checks this many runs for neighbours that can be merged
    GROWTH_MAX = 3  # bytes by which one more register lengthens a sparse string
    DAMAGED = -1
    TOO_LARGE = -2

cdef uint64_t FACTOR = 0xC6A4A7935BD1E995ULL
cdef double ALPHA = 0.721347520444481703680  # 1 / (2 ln 2)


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


cdef inline uint64_t _group_at(const uint8_t* at) noexcept nogil:
    """Return eight registers, the first one in the lowest bits."""
    cdef uint32_t low
    cdef uint16_t high
    memcpy(&low, at, 4)
    memcpy(&high, at + 4, 2)
    return <uint64_t>high << 32 | low


cdef inline void _put_group(uint8_t* at, uint64_t group) noexcept nogil:
    cdef uint32_t low = <uint32_t>group
    cdef uint16_t high = <uint16_t>(group >> 32)
    memcpy(at, &low, 4)
    memcpy(at + 4, &high, 2)


cdef inline int _value_in_bits(const uint8_t* text, int register) noexcept nogil:
    return _group_at(text + HEAD_BYTES + register // 8 * GROUP_BYTES) >> register % 8 * 6 & 63


cdef bint _raise_in_bits(uint8_t* text, int register, int value) noexcept nogil:
    """Raise a register of a dense string; return whether it was lower."""
    cdef uint8_t* at = text + HEAD_BYTES + register // 8 * GROUP_BYTES
    cdef int rise = value - _value_in_bits(text, register)
    if rise > 0:
        _put_group(at, _group_at(at) + (<uint64_t>rise << register % 8 * 6))
    return rise > 0


cdef inline uint64_t _higher(uint64_t ours, uint64_t theirs) noexcept nogil:
    """Return the higher one of each two registers in two groups."""
    cdef uint64_t tops = 0x820820820820ULL
    # The top bit of a register survives the subtraction if our lower five bits are not less than theirs.
    cdef uint64_t differing = ours ^ theirs, lower_bits_win = (ours | tops) - (theirs & ~tops)
    cdef uint64_t wins = (lower_bits_win ^ (differing & (ours ^ lower_bits_win))) & tops
    return theirs ^ (differing & ((wins << 1) - (wins >> 5)))


cdef bint _unite(uint8_t* dense, const uint8_t* text, Py_ssize_t size) noexcept nogil:
    """Raise the registers of a dense string to those of any string; False if that is damaged."""
    cdef const uint8_t* at = text + HEAD_BYTES
    cdef const uint8_t* end = text + size
    cdef int first = 0, register, value, length, position
    if text[ENCODING_AT] == DENSE:
        for position in range(HEAD_BYTES, DENSE_BYTES, 6):
            _put_group(dense + position, _higher(_group_at(dense + position), _group_at(text + position)))
        return True
    while at < end:
        value, length = _value_at(at), _length_at(at, end)
        if first + length > REGISTERS:
            return False
        if value:
            for register in range(first, first + length):
                _raise_in_bits(dense, register, value)
        first += length
        at += 2 if _is_long(at[0]) else 1
    return first == REGISTERS


cdef bytearray _copy_of(const uint8_t* text, Py_ssize_t size):
    return PyByteArray_FromStringAndSize(<char*>text, size)


cdef bytearray _dense_of(const uint8_t* text, Py_ssize_t size):
    """Return a dense copy of a string; None if that is damaged."""
    if text[ENCODING_AT] == DENSE:
        return _copy_of(text, size)
    cdef bytearray result = _copy_of(NULL, DENSE_BYTES)
    cdef uint8_t* dense = <uint8_t*>PyByteArray_AS_STRING(result)
    memcpy(dense, text, HEAD_BYTES)
    memset(dense + HEAD_BYTES, 0, DENSE_BYTES - HEAD_BYTES)
    dense[ENCODING_AT] = DENSE
    return result if _unite(dense, text, size) else None


# -- estimates -----------------------------------------------------------------------------------------------------


cdef bint _count(int* counts, const uint8_t* text, Py_ssize_t size) noexcept nogil:
    """Count the registers of each of the 64 values; False if the string is damaged."""
    cdef const uint8_t* at = text + HEAD_BYTES
    cdef const uint8_t* end = text + size
    cdef int total = 0, first, pair
    cdef uint64_t group
    cdef uint32_t[4096] pairs
    memset(counts, 0, 64 * sizeof(int))
    if text[ENCODING_AT] == DENSE:
        # Counting pairs halves the increments, and fewer of them wait for the one before.
        memset(pairs, 0, sizeof(pairs))
        while at < end:
            group = _group_at(at)
            pairs[group & 4095] += 1
            pairs[group >> 12 & 4095] += 1
            pairs[group >> 24 & 4095] += 1
            pairs[group >> 36] += 1
            at += GROUP_BYTES
        for first in range(64):
            total = 0
            for pair in range(64):
                counts[pair] += pairs[64 * first + pair]
                total += pairs[64 * first + pair]
            counts[first] += total
        return True
    while at < end and total <= REGISTERS:
        counts[_value_at(at)] += _length_at(at, end)
        total += _length_at(at, end)
        at += 2 if _is_long(at[0]) else 1
    return total == REGISTERS


cdef double _sigma(double x) noexcept nogil:
    """Return Ertl's function sigma, the correction for the registers that are zero."""
    cdef double y = 1, z = x, before = -1
    if x == 1:
        return INFINITY
    while z != before:
        x *= x
        before = z
        z += x * y
        y += y
    return z


cdef double _tau(double x) noexcept nogil:
    """Return Ertl's function tau, the correction for the registers that have the highest value."""
    cdef double y = 1, z = 1 - x, before = -1
    if x == 0 or x == 1:
        return 0
    while z != before:
        x = sqrt(x)
        before = z
        y *= 0.5
        z -= (1 - x) * (1 - x) * y
    return z / 3


cdef long long _estimate(const int* counts) noexcept nogil:
    cdef double registers = REGISTERS, z = registers * _tau((registers - counts[<int>LONGEST_RUN]) / registers)
    cdef int value
    for value in range(LONGEST_RUN - 1, 0, -1):
        z = (z + counts[value]) * 0.5
    z += registers * _sigma(counts[0] / registers)
    cdef double estimate = ALPHA * registers * registers / z if z else INFINITY
    if estimate >= -<double>INT64_MIN:
        return INT64_MIN  # What x86 gives on overflow. Only a forged string has such registers.
    cdef long long whole = <long long>estimate
    return whole + (estimate - whole >= 0.5)


# -- what Python calls ---------------------------------------------------------------------------------------------


cdef bint _is_valid(const uint8_t* text, Py_ssize_t size) noexcept nogil:
    if size < HEAD_BYTES or memcmp(text, b"HYLL", 4):
        return False
    return text[ENCODING_AT] == SPARSE or (text[ENCODING_AT] == DENSE and size == DENSE_BYTES)


cdef const uint8_t* _checked(text) except NULL:
    if not _is_valid(bytes_of(text), len(text)):
        raise ValueError("not a HyperLogLog")
    return bytes_of(text)


@cython.final
@cython.no_gc
cdef class _Text:
    """A string whose registers rise. A dense one is copied only when the first register does."""

    cdef object original
    cdef bytearray buffer
    cdef uint8_t* text
    cdef Py_ssize_t size
    cdef Py_ssize_t sparse_bytes_max

    cdef void take(self, bytearray buffer) noexcept:
        self.buffer = buffer
        self.text = <uint8_t*>PyByteArray_AS_STRING(buffer)

    cdef int raise_one(self, int register, int value) except -2:
        """Return 1 if a register was lower, 0 if not, or DAMAGED."""
        cdef int change
        if self.text[ENCODING_AT] == DENSE and _value_in_bits(self.text, register) >= value:
            return 0
        if self.buffer is None:
            self.take(_copy_of(self.text, self.size))
        if self.text[ENCODING_AT] != DENSE:
            if self.size + GROWTH_MAX > len(self.buffer):
                PyByteArray_Resize(self.buffer, self.size + self.size // 2 + GROWTH_MAX)
                self.take(self.buffer)
            change = _raise_in_runs(self.text, &self.size, register, value, self.sparse_bytes_max)
            if change != TOO_LARGE:
                return change
            dense = _dense_of(self.text, self.size)
            if dense is None:
                return DAMAGED
            self.take(dense)
            self.size = DENSE_BYTES
        return _raise_in_bits(self.text, register, value)

    cdef bytearray taken(self):
        """Return the string, in a new buffer of its size."""
        if self.buffer is None or len(self.buffer) != self.size:
            return _copy_of(self.text, self.size)
        return self.buffer


cdef _Text _rising(text, Py_ssize_t sparse_bytes_max):
    cdef _Text raised = _Text.__new__(_Text)
    raised.text = <uint8_t*>_checked(text)
    raised.original, raised.size, raised.sparse_bytes_max = text, len(text), sparse_bytes_max
    return raised


def is_valid(text, /):
    """Return whether the head and the length of a string are those of a HyperLogLog."""
    return _is_valid(bytes_of(text), len(text))


def with_elements(text, args, Py_ssize_t first, Py_ssize_t sparse_bytes_max, /):
    """Add the arguments from ``first`` on; return the string, a new one if it changed, and how often registers rose."""
    cdef _Text raised = _rising(text, sparse_bytes_max)
    cdef Py_ssize_t at, changes = 0
    cdef int register, value = 0, change
    cdef bytes element
    for at in range(first, len(args)):
        element = args[at]
        register = _register_of(<const uint8_t*>PyBytes_AS_STRING(element), PyBytes_GET_SIZE(element), &value)
        change = raised.raise_one(register, value)
        if change < 0:
            return text, change
        changes += change
    return raised.taken() if changes else text, changes


def with_registers(text, dense, Py_ssize_t sparse_bytes_max, /):
    """Return a string whose registers are at least as high as those of a dense one. It is not damaged."""
    cdef _Text raised = _rising(text, sparse_bytes_max)
    cdef const uint8_t* values = _checked(dense)
    cdef int first, register
    assert values[ENCODING_AT] == DENSE
    for first in range(0, REGISTERS, 8):
        if _group_at(values + HEAD_BYTES + first // 8 * GROUP_BYTES):
            for register in range(first, first + 8):
                if _value_in_bits(values, register):
                    raised.raise_one(register, _value_in_bits(values, register))
    return raised.taken()


def united(bytearray union, text, /):
    """Raise a dense string's registers to those of another string and return it; None if the other is damaged.

    Without a union, return a dense copy of the string.
    """
    if union is None:
        return _dense_of(_checked(text), len(text))
    assert _checked(union)[ENCODING_AT] == DENSE
    return union if _unite(<uint8_t*>PyByteArray_AS_STRING(union), _checked(text), len(text)) else None


def registers_of(text, /):
    """Return the registers, a byte each; None if the string is damaged."""
    cdef uint8_t[REGISTERS] values
    cdef int register
    dense = _dense_of(_checked(text), len(text))
    if dense is None:
        return None
    for register in range(REGISTERS):
        values[register] = _value_in_bits(<uint8_t*>PyByteArray_AS_STRING(dense), register)
    return (<char*>values)[:REGISTERS]


def estimate_of(text, /):
    """Return the estimated cardinality according to the registers; None if the string is damaged."""
    cdef int[64] counts
    if not _count(counts, _checked(text), len(text)):
        return None
    return _estimate(counts)
