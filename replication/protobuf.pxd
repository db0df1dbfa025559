"""Writes and reads the numbers and length-delimited fields of protobuf, for field numbers below 16."""

from libc.stdint cimport uint8_t, uint64_t


cdef inline uint8_t* put_varint(uint8_t* at, uint64_t value) noexcept:
    while value > 0x7F:
        at[0] = <uint8_t>value | 0x80
        value >>= 7
        at += 1
    at[0] = <uint8_t>value
    return at + 1


cdef inline Py_ssize_t varint_bytes(uint64_t value) noexcept:
    cdef Py_ssize_t size = 1
    while value > 0x7F:
        value >>= 7
        size += 1
    return size


cdef inline uint8_t* put_number(uint8_t* at, int field, uint64_t value) noexcept:
    if not value:
        return at
    at[0] = field << 3
    return put_varint(at + 1, value)


cdef struct Reader:
    # Reading stops at the first byte that is not expected, so the bytes were understood if ``at`` reaches ``end``.
    const uint8_t* at
    const uint8_t* end


cdef inline uint64_t take_varint(Reader* reader, uint8_t tag, uint64_t most) noexcept:
    """Take the tag and the varint after it, if they come next and the value is at most ``most``. Else return 0."""
    cdef const uint8_t* at = reader.at
    cdef uint64_t value = 0
    cdef int shift
    if at == reader.end or at[0] != tag:
        return 0
    # Nine bytes hold 63 bits, which is the limit of all numbers.
    for shift in range(0, 63, 7):
        at += 1
        if at == reader.end or (shift and not at[0]):
            return 0
        value |= <uint64_t>(at[0] & 0x7F) << shift
        if at[0] < 0x80:
            if value > most:
                return 0
            reader.at = at + 1
            return value
    return 0


cdef inline uint64_t take_number(Reader* reader, int field) noexcept:
    return take_varint(reader, field << 3, <uint64_t>-1)


cdef inline bint take_flag(Reader* reader, int field) noexcept:
    return take_varint(reader, field << 3, 1)


cdef inline bint take_part(Reader* reader, uint8_t tag, Reader* part) noexcept:
    """Take a length-delimited field as ``part``, if it comes next and is whole."""
    cdef Reader rest = reader[0]
    cdef uint64_t length = take_varint(&rest, tag, <uint64_t>-1)
    if rest.at == reader.at or length > <uint64_t>(rest.end - rest.at):
        return False
    part.at = rest.at
    part.end = reader.at = rest.at + length
    return True
