# cython: boundscheck=False, wraparound=False, cdivision=True, initializedcheck=False
"""The checksums of a key: its hash slot, one of 16,384, and its CRC-32, which orders the keys of a slot.

Reference: Redis Cluster specification, "Keys hash tags"; the slot's checksum is CRC-16/XMODEM.
"""

from cpython.bytes cimport PyBytes_AS_STRING
from libc.stdint cimport uint8_t, uint16_t, uint32_t
from libc.string cimport memchr

SLOTS = 16384
NO_SLOT = -1
# For each bit of a slot, the two bytes whose CRC has only that bit.
cdef tuple OF_BITS = (
    0x9D71, 0x2AC3, 0x5586, 0xAB0C, 0x4639, 0x8C72, 0x08C5, 0x118A, 0x2314, 0x4628, 0x8C50, 0x0881, 0x1102, 0x2204,
)

cdef uint16_t[4][256] _crc16  # of a byte that is followed by 0 to 3 zero bytes
cdef uint32_t[4][256] _crc32  # likewise


cdef void _make_tables() noexcept:
    cdef int byte, zeros
    cdef uint16_t crc
    cdef uint32_t wide
    for byte in range(256):
        crc, wide = <uint16_t>(byte << 8), byte
        for _ in range(8):
            crc = <uint16_t>((crc << 1) ^ 0x1021 if crc & 0x8000 else crc << 1)
            wide = (wide >> 1) ^ 0xEDB88320u if wide & 1 else wide >> 1
        _crc16[0][byte], _crc32[0][byte] = crc, wide
    for zeros in range(1, 4):
        for byte in range(256):
            crc, wide = _crc16[zeros - 1][byte], _crc32[zeros - 1][byte]
            _crc32[zeros][byte] = (wide >> 8) ^ _crc32[0][wide & 255]
            _crc16[zeros][byte] = <uint16_t>(crc << 8) ^ _crc16[0][crc >> 8]


_make_tables()


cdef unsigned slot_at(const char* key, Py_ssize_t size) noexcept nogil:
    """Return the hash slot of a key; only the part in the first ``{…}`` counts, unless that is empty."""
    cdef const char* opening = <const char*>memchr(key, c"{", size)
    cdef const char* closing
    if opening != NULL:
        closing = <const char*>memchr(opening + 1, c"}", key + size - opening - 1)
        if closing != NULL and closing > opening + 1:
            key = opening + 1
            size = closing - key
    cdef uint16_t crc = 0
    cdef const uint8_t* at = <const uint8_t*>key
    cdef const uint8_t* end = at + size
    # These four lookups do not wait for each other.
    while end - at >= 4:
        crc = _crc16[3][(crc >> 8) ^ at[0]] ^ _crc16[2][(crc & 255) ^ at[1]] ^ _crc16[1][at[2]] ^ _crc16[0][at[3]]
        at += 4
    while at < end:
        crc = <uint16_t>(crc << 8) ^ _crc16[0][(crc >> 8) ^ at[0]]
        at += 1
    return crc & 16383


cdef uint32_t crc32_at(const char* key, Py_ssize_t size) noexcept nogil:
    """Return the CRC-32 of a key, as ``binascii.crc32`` does."""
    cdef uint32_t crc = 0xFFFFFFFFu
    cdef const uint8_t* at = <const uint8_t*>key
    cdef const uint8_t* end = at + size
    while end - at >= 4:
        crc = (
            _crc32[3][(crc ^ at[0]) & 255] ^ _crc32[2][((crc >> 8) ^ at[1]) & 255]
            ^ _crc32[1][((crc >> 16) ^ at[2]) & 255] ^ _crc32[0][(crc >> 24) ^ at[3]]
        )
        at += 4
    while at < end:
        crc = (crc >> 8) ^ _crc32[0][(crc ^ at[0]) & 255]
        at += 1
    return ~crc


cpdef Py_ssize_t slot_of(bytes key) except -1:
    """Return the hash slot of a key."""
    cdef Py_ssize_t size = len(key)
    return slot_at(PyBytes_AS_STRING(key), size)


def key_in_slot(slot):
    """Return a key that hashes to a slot."""
    # The CRC of two bytes is linear in their bits, and two bytes cannot hold a hash tag.
    number = 0
    for bit, bytes_of_bit in enumerate(OF_BITS):
        if slot >> bit & 1:
            number ^= bytes_of_bit
    return number.to_bytes(2)
