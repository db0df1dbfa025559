# cython: boundscheck=False, wraparound=False, cdivision=True, initializedcheck=False
"""Loops over the bits of strings: BITCOUNT, BITOP, and BITFIELD with very many operations.

bits.py and bitfield.py say what the commands do. The latter runs a short BITFIELD itself, with the same replies.

Leaves to the caller: raising the error for an invalid BITFIELD operation.
"""

from cpython.bytearray cimport PyByteArray_AS_STRING
from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_GET_SIZE
from libc.stdint cimport int64_t, uint8_t, uint64_t
from libc.stdlib cimport free, malloc
from libc.string cimport memcpy, memset
from kvservice.protocol.integers cimport spells_integer
from kvservice.keyspace.database_compiled cimport bytes_of

from kvservice.keyspace.paged_string import PagedString
from kvservice.keyspace.pausing import each

cdef extern from *:
    """
    typedef __int128 redan_wide;
    static inline __attribute__((always_inline)) long long redan_count(const uint8_t *text, size_t size) {
        long long count = 0;
        for (uint64_t word; size >= 8; size -= 8, text += 8) {
            memcpy(&word, text, 8);
            count += __builtin_popcountll(word);
        }
        while (size--) count += __builtin_popcount(*text++);
        return count;
    }
    #if defined(__x86_64__)
    /* Without this, the compiler may not use the instruction that counts bits. */
    __attribute__((target("popcnt"))) static long long redan_count_fast(const uint8_t *text, size_t size) {
        return redan_count(text, size);
    }
    #define redan_ones(text, size) (__builtin_cpu_supports("popcnt") ? redan_count_fast(text, size) : redan_count(text, size))
    #else
    #define redan_ones redan_count
    #endif
    """
    ctypedef long long redan_wide
    long long redan_ones(const uint8_t* text, size_t size) noexcept nogil

cdef enum:
    READ
    STORE
    ADD

cdef enum:
    WRAP
    SATURATE
    REFUSE

cdef long long OFFSET_MAX = (512 << 20) * 8 - 1

cdef struct Operation:
    int word
    int overflow
    bint is_signed
    int bits
    long long offset
    long long operand


def count_ones(source) -> int:
    """Return how many bits are set."""
    return redan_ones(bytes_of(source), len(source))


def combine_into(bytearray result, source, int operation) -> None:
    """Combine a string with what the result has: AND 0, OR 1, XOR 2. A shorter one is padded with zeros."""
    cdef uint8_t* out = <uint8_t*>PyByteArray_AS_STRING(result)
    cdef Py_ssize_t at = 0, size = len(result), shared = min(size, len(source))
    cdef const uint8_t* text = bytes_of(source)
    cdef uint64_t ours, theirs
    while at + 8 <= shared:
        memcpy(&ours, out + at, 8)
        memcpy(&theirs, text + at, 8)
        ours = ours & theirs if operation == 0 else ours | theirs if operation == 1 else ours ^ theirs
        memcpy(out + at, &ours, 8)
        at += 8
    while at < shared:
        out[at] = out[at] & text[at] if operation == 0 else out[at] | text[at] if operation == 1 else out[at] ^ text[at]
        at += 1
    if operation == 0:
        memset(out + shared, 0, size - shared)


cdef class Operations:
    """The operations of a BITFIELD, read from its arguments."""

    cdef Operation* _operations
    cdef readonly Py_ssize_t count
    cdef readonly long long bits_min
    """Where the last integer ends that may be stored; 0 if all only read."""
    cdef readonly Py_ssize_t wrong_at
    """Index of the first argument of an operation that the caller must check; 0 if there is none."""

    def __cinit__(self, list args):
        cdef Py_ssize_t position = 2, size = len(args)
        cdef int overflow = WRAP
        cdef Operation* operation
        cdef bytes text
        cdef long long bits
        self._operations = <Operation*>malloc((size // 2 + 1) * sizeof(Operation))
        if self._operations == NULL:
            raise MemoryError
        while position < size:
            self.wrong_at = position
            word = args[position].upper()
            if word == b"OVERFLOW" and position + 1 < size:
                kind = args[position + 1].upper()
                if kind not in (b"WRAP", b"SAT", b"FAIL"):
                    return
                overflow = WRAP if kind == b"WRAP" else SATURATE if kind == b"SAT" else REFUSE
                position += 2
                continue
            operation = &self._operations[self.count]
            if word == b"GET" and position + 2 < size:
                operation.word = READ
                operation.operand = 0
            elif (word == b"SET" or word == b"INCRBY") and position + 3 < size:
                operation.word = STORE if word == b"SET" else ADD
                text = args[position + 3]
                if not spells_integer(text, PyBytes_GET_SIZE(text), &operation.operand):
                    return
            else:
                return
            text = args[position + 1]
            operation.is_signed = text[:1] == b"i"
            if not operation.is_signed and text[:1] != b"u":
                return
            if not spells_integer(PyBytes_AS_STRING(text) + 1, PyBytes_GET_SIZE(text) - 1, &bits):
                return
            if not 1 <= bits <= (64 if operation.is_signed else 63):
                return
            operation.bits = <int>bits
            text = args[position + 2]
            if text[:1] == b"#":
                if not spells_integer(PyBytes_AS_STRING(text) + 1, PyBytes_GET_SIZE(text) - 1, &operation.offset):
                    return
                if not 0 <= operation.offset <= OFFSET_MAX:
                    return
                operation.offset *= bits
            elif not spells_integer(text, PyBytes_GET_SIZE(text), &operation.offset):
                return
            if not 0 <= operation.offset <= OFFSET_MAX:
                return
            if operation.word != READ:
                self.bits_min = max(self.bits_min, operation.offset + bits)
            operation.overflow = overflow
            self.count += 1
            position += 3 if operation.word == READ else 4
        self.wrong_at = 0

    def __dealloc__(self):
        free(self._operations)

    def run(self, text, bint is_longer):
        """Run all on a string, which has room for those that write; return the replies and how many integers have changed."""
        cdef Py_ssize_t at, first
        cdef Operation operation
        cdef long long changes = 0, before
        cdef list replies = []
        if type(text) is not PagedString:
            for at in range(self.count):
                replies.append(_run(<uint8_t*>bytes_of(text), len(text), &self._operations[at], is_longer, &changes))
            return replies, changes
        for at in each(range(self.count)):
            operation, before = self._operations[at], changes
            first = operation.offset >> 3
            covered = bytearray(text[first : (operation.offset + operation.bits + 7) >> 3])
            operation.offset &= 7
            replies.append(_run(<uint8_t*>bytes_of(covered), len(covered), &operation, is_longer, &changes))
            if changes > before:
                text[first:] = covered
        return replies, changes


cdef object _run(uint8_t* raw, Py_ssize_t size, const Operation* operation, bint is_longer, long long* changes):
    """Run one operation, count its change, and return its reply."""
    cdef redan_wide old = _field_at(raw, size, operation), wanted, lowest, highest, span
    if operation.word == READ:
        return <int64_t>old
    span = <redan_wide>1 << operation.bits
    lowest = -(span >> 1) if operation.is_signed else 0
    highest = lowest + span - 1
    if operation.word == ADD:
        wanted = old + operation.operand
    elif not operation.is_signed:
        wanted = <uint64_t>operation.operand
    else:
        wanted = operation.operand
        if operation.bits < 64 and highest - wanted > <redan_wide>0x7FFFFFFFFFFFFFFF:
            wanted += <redan_wide>1 << 64
    if not lowest <= wanted <= highest:
        if operation.overflow == REFUSE:
            return None
        if operation.overflow == SATURATE:
            wanted = highest if wanted > highest else lowest
        else:
            wanted &= span - 1
            if wanted > highest:
                wanted -= span
    _set_field(raw, operation, <uint64_t>wanted)
    changes[0] += is_longer or wanted != old
    return <int64_t>(wanted if operation.word == ADD else old)


cdef redan_wide _field_at(const uint8_t* raw, Py_ssize_t size, const Operation* operation) noexcept nogil:
    """Return an integer; bits after the end are 0."""
    cdef Py_ssize_t at, first = operation.offset >> 3, stop = (operation.offset + operation.bits + 7) >> 3
    cdef redan_wide covered = 0
    for at in range(first, stop):
        covered = (covered << 8) | (raw[at] if at < size else 0)
    covered >>= stop * 8 - operation.offset - operation.bits
    covered &= (<redan_wide>1 << operation.bits) - 1
    if operation.is_signed and covered >> (operation.bits - 1):
        covered -= <redan_wide>1 << operation.bits
    return covered


cdef void _set_field(uint8_t* raw, const Operation* operation, uint64_t number) noexcept nogil:
    """Overwrite an integer, which lies within the buffer."""
    cdef Py_ssize_t at = operation.offset + operation.bits - 1
    cdef int left = operation.bits, shift, count
    cdef uint8_t mask
    while left > 0:
        # The lowest bits that lie in one byte.
        shift = <int>(7 - (at & 7))
        count = min(left, 8 - shift)
        mask = <uint8_t>(((1 << count) - 1) << shift)
        raw[at >> 3] = (raw[at >> 3] & ~mask) | (<uint8_t>(number << shift) & mask)
        number >>= count
        left -= count
        at -= count
