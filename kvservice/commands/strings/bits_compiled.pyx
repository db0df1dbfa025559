# cython: boundscheck=False, wraparound=False, cdivision=True, initializedcheck=False, binding=False
"""Loops over the bits of strings: BITCOUNT, BITPOS, BITOP, and the operations of BITFIELD.

bits.py and bitfield.py have the commands.
"""

cimport cython
from cpython.bytearray cimport PyByteArray_AS_STRING
from libc.stdint cimport int64_t, uint8_t, uint64_t
from libc.stdlib cimport free, malloc
from libc.string cimport memcpy, memset
from kvservice.protocol.integers cimport spells_integer
from kvservice.keyspace.string_buffers cimport bytes_of

from kvservice.commands.base.arguments import BAD_BIT_OFFSET, NOT_AN_INTEGER, SYNTAX_ERROR
from kvservice.errors import RequestError
from kvservice.keyspace.paged_string import PagedString
from kvservice.keyspace.pausing import each
from kvservice.keyspace.values import STRING_BYTES_MAX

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

cdef long long OFFSET_MAX = STRING_BYTES_MAX * 8 - 1
BAD_TYPE = "Invalid bitfield type. Use something like i16 u8. Note that u64 is not supported but i64 is."

cdef struct Operation:
    int word
    int overflow
    bint is_signed
    int bits
    long long offset
    long long operand


def count_ones(source, Py_ssize_t start, Py_ssize_t stop, /):
    """Return how many bits are set in a range of bytes."""
    if type(source) is PagedString:
        source, start, stop = source[start:stop], 0, stop - start
    stop = min(stop, len(source))
    return redan_ones(bytes_of(source) + start, stop - start) if 0 <= start < stop else 0


def find_bit(source, bint bit, Py_ssize_t start, Py_ssize_t stop, /):
    """Return the position of the first ``bit`` in the bits ``start`` to ``stop - 1``, or -1."""
    cdef Py_ssize_t skipped = 0
    if type(source) is PagedString:
        source, skipped = source[start >> 3 : (stop + 7) >> 3], start & ~7
    cdef const uint8_t* text = bytes_of(source)
    cdef Py_ssize_t at = max(start - skipped, 0), end = min(stop - skipped, 8 * len(source))
    cdef uint64_t word, boring = 0 if bit else <uint64_t>-1
    while at < end:
        while not at & 7 and at + 64 < end:
            memcpy(&word, text + (at >> 3), 8)
            if word != boring:
                break
            at += 64
        if (text[at >> 3] >> (7 - (at & 7)) & 1) == bit:
            return skipped + at
        at += 1
    return -1


cdef inline void _combine(uint8_t* out, const uint8_t* text, Py_ssize_t size, int operation) noexcept nogil:
    """Combine up to 32 bytes. With constant arguments, the compiler makes a few vector instructions of it."""
    cdef uint8_t[32] theirs
    cdef Py_ssize_t at
    memcpy(theirs, text, size)
    for at in range(size):
        if operation == 0:
            out[at] &= theirs[at]
        elif operation == 1:
            out[at] |= theirs[at]
        else:
            out[at] ^= theirs[at]


def combine_into(bytearray result not None, source, int operation, /):
    """Combine a string with what the result has: AND 0, OR 1, XOR 2. A shorter one is padded with zeros."""
    cdef uint8_t* out = <uint8_t*>PyByteArray_AS_STRING(result)
    cdef Py_ssize_t at, size = len(result), shared = min(size, len(source)), rest = shared % 32
    cdef const uint8_t* text = bytes_of(source)
    for at in range(0, shared - rest, 32):
        if operation == 0:
            _combine(out + at, text + at, 32, 0)
        elif operation == 1:
            _combine(out + at, text + at, 32, 1)
        else:
            _combine(out + at, text + at, 32, 2)
    _combine(out + shared - rest, text + shared - rest, rest, operation)
    if operation == 0:
        memset(out + shared, 0, size - shared)


cdef bint _is_word(word, const char* upper) except -1:
    """Return whether an argument is a word of letters, in any case."""
    cdef const char* text = word
    cdef Py_ssize_t at = 0
    # The zero byte after the argument is no letter.
    while upper[at] and text[at] & ~32 == upper[at]:
        at += 1
    return not upper[at] and at == len(word)


cdef int _read_place(Operation* operation, kind, offset) except -1:
    """Parse the type and the offset of an integer."""
    cdef const char* text = kind
    cdef long long bits = 0
    operation.is_signed = text[0] == c"i"
    if (operation.is_signed or text[0] == c"u") and not spells_integer(text + 1, len(kind) - 1, &bits):
        bits = 0
    if not 1 <= bits <= 63 + operation.is_signed:
        raise RequestError(BAD_TYPE)
    operation.bits = <int>bits
    text = offset
    cdef bint in_steps = text[0] == c"#"
    cdef long long step = bits if in_steps else 1
    if (
        not spells_integer(text + in_steps, len(offset) - in_steps, &operation.offset)
        or not 0 <= operation.offset <= OFFSET_MAX // step
    ):
        raise RequestError(BAD_BIT_OFFSET)
    operation.offset *= step
    return 0


cdef int _overflow_of(word) except -1:
    if _is_word(word, b"WRAP"):
        return WRAP
    if _is_word(word, b"SAT"):
        return SATURATE
    if _is_word(word, b"FAIL"):
        return REFUSE
    raise RequestError("Invalid OVERFLOW type specified")


@cython.final
cdef class Operations:
    """The operations of a BITFIELD, read from its arguments. Raise RequestError."""

    cdef Operation* _operations
    cdef readonly Py_ssize_t count
    cdef readonly long long bytes_min
    """Where the last integer ends that may be stored; 0 if all only read."""

    def __cinit__(self, args, /):
        cdef Py_ssize_t position = 2, size = len(args)
        cdef int overflow = WRAP
        cdef Operation* operation
        self._operations = <Operation*>malloc((size // 2 + 1) * sizeof(Operation))
        if self._operations == NULL:
            raise MemoryError
        while position < size:
            word, operation = args[position], &self._operations[self.count]
            if position + 1 < size and _is_word(word, b"OVERFLOW"):
                overflow = _overflow_of(args[position + 1])
                position += 2
                continue
            if position + 2 < size and _is_word(word, b"GET"):
                operation.word = READ
            elif position + 3 < size and _is_word(word, b"SET"):
                operation.word = STORE
            elif position + 3 < size and _is_word(word, b"INCRBY"):
                operation.word = ADD
            else:
                raise RequestError(SYNTAX_ERROR)
            _read_place(operation, args[position + 1], args[position + 2])
            position += 3
            if operation.word != READ:
                word = args[position]
                if not spells_integer(word, len(word), &operation.operand):
                    raise RequestError(NOT_AN_INTEGER)
                self.bytes_min = max(self.bytes_min, (operation.offset + operation.bits + 7) >> 3)
                position += 1
            operation.overflow = overflow
            self.count += 1

    def __dealloc__(self):
        free(self._operations)

    def run(self, text, bint is_longer, /):
        """Run all on a string of ``bytes_min`` or more; return the replies and how many integers have changed."""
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
        # Redis takes the operand of an unsigned SET for unsigned, so that -1 is too large and not too small.
        wanted = <uint64_t>operation.operand
    else:
        wanted = operation.operand
        # If the distance to the highest number does not fit in 64 bits, Redis finds the operand too large as well.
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
    # As in Redis, every stored integer counts as a change if the string grew.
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
