# cython: boundscheck=False, wraparound=False, cdivision=True, initializedcheck=False
"""Hash slots: maps a key to one of 16,384 slots. Background work groups the slots into 16 slot ranges.

Reference: Redis Cluster specification, "Keys hash tags"; the checksum is CRC-16/XMODEM.
"""

from cpython.bytes cimport PyBytes_AS_STRING
from cpython.list cimport PyList_GET_ITEM
from cpython.object cimport PyObject
from libc.stdint cimport uint8_t, uint16_t
from libc.string cimport memchr

from kvservice.keyspace.expiry_times cimport ExpiryTimes
from kvservice.keyspace.prefetching cimport DictEntry, PyDictObject, likely_entry, prefetch, prefetch_key

SLOTS = 16384
NO_SLOT = -1
SLOT_RANGES = 16
SLOTS_PER_RANGE = SLOTS // SLOT_RANGES
# For each bit of a slot, the two bytes whose CRC has only that bit.
cdef tuple OF_BITS = (
    0x9D71, 0x2AC3, 0x5586, 0xAB0C, 0x4639, 0x8C72, 0x08C5, 0x118A, 0x2314, 0x4628, 0x8C50, 0x0881, 0x1102, 0x2204,
)

cdef uint16_t[4][256] _crc16  # of a byte that is followed by 0 to 3 zero bytes


cdef void _make_tables() noexcept:
    cdef int byte, zeros
    cdef uint16_t crc
    for byte in range(256):
        crc = <uint16_t>(byte << 8)
        for _ in range(8):
            crc = <uint16_t>((crc << 1) ^ 0x1021 if crc & 0x8000 else crc << 1)
        _crc16[0][byte] = crc
    for zeros in range(1, 4):
        for byte in range(256):
            crc = _crc16[zeros - 1][byte]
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


cdef void prefetch_slots(list values, list expires, const unsigned* slots, Py_ssize_t count) noexcept:
    """Load the tables of some slots into the processor's cache. Each pass overlaps the cache misses of all slots."""
    cdef Py_ssize_t at, line
    cdef const char* table
    for at in range(count):
        prefetch(<const char*>PyList_GET_ITEM(values, slots[at]) + 16)
        prefetch(<const char*>PyList_GET_ITEM(expires, slots[at]) + 8)
        prefetch(<const char*>PyList_GET_ITEM(expires, slots[at]) + 64)
    for at in range(count):
        table = <const char*>(<PyDictObject*>PyList_GET_ITEM(values, slots[at])).ma_keys
        for line in range(4):
            prefetch(table + 64 * line)
        if type(<object>PyList_GET_ITEM(expires, slots[at])) is ExpiryTimes:
            (<ExpiryTimes>PyList_GET_ITEM(expires, slots[at])).prefetch()


cpdef prefetch_keys(list values, list expires, keys, Py_ssize_t first, Py_ssize_t step):
    """Prefetch the first ``PREFETCHED_MAX`` of ``keys[first::step]``, with their tables and values."""
    cdef unsigned[PREFETCHED_MAX] slots
    cdef Py_ssize_t at, count = min(<Py_ssize_t>PREFETCHED_MAX, (len(keys) - first + step - 1) // step)
    cdef bytes key
    for at in range(count):
        slots[at] = slot_of(keys[first + at * step])
    prefetch_slots(values, expires, slots, count)
    for at in range(count):
        key = keys[first + at * step]
        prefetch_key(values, slots[at], PyBytes_AS_STRING(key), len(key))


def prefetched_value(dict values not None, bytes key not None):
    """Return the value that a prefetch of a key would load, or None. A test checks the layout of dicts with this."""
    cdef const DictEntry* entry = likely_entry(<PyObject*>values, PyBytes_AS_STRING(key), len(key))
    return None if entry == NULL else <object>entry.value
