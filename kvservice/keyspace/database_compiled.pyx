# cython: boundscheck=False, wraparound=False, cdivision=True, initializedcheck=False
"""What a database does for one key in the usual case, for compiled commands: find it, store it, give it a deadline.

A case is usual if the database is no fork, the key has not expired, and nobody has to be told of its change.
The Python twins are the methods of Database and ExpiryIndex. Rare steps call them.

Guarantees: the same state and the same accounts as the twins.
Leaves to the caller: ``find`` and ``is_unheard`` before a change, and counting it in ``Database.changes``.
"""

from cpython.bytes cimport PyBytes_AS_STRING
from cpython.dict cimport PyDict_Contains
from cpython.long cimport PyLong_AsLongLong
from libc.stdint cimport uint8_t, uint16_t, uint64_t
from libc.string cimport memchr, memcmp

from kvservice.keyspace import database, expiry
from kvservice.keyspace.database import NO_EXPIRY_TIMES, Database

cdef extern from "Python.h":
    PyObject* dict_item "PyDict_GetItemWithError"(PyObject* keys, PyObject* key) except? NULL

cdef long long INT64_MAX = 0x7FFFFFFFFFFFFFFF
cdef int NEAR_BITS = expiry.NEAR_BITS
cdef int FAR_BITS = expiry.FAR_BITS
cdef uint32_t PIECES = expiry.PIECES
cdef Py_ssize_t CHUNK_KEYS_MAX = expiry.CHUNK_KEYS_MAX
cdef Py_ssize_t EXPIRY_BYTES = database.EXPIRY_BYTES


# -- keys and texts ------------------------------------------------------------------------------------------------

cdef uint16_t[256] _crc16
cdef uint32_t[256] _crc32


cdef void _make_tables() noexcept:
    cdef int byte, bit
    cdef uint16_t short_crc
    cdef uint32_t crc
    for byte in range(256):
        short_crc = <uint16_t>(byte << 8)
        crc = byte
        for bit in range(8):
            short_crc = <uint16_t>((short_crc << 1) ^ 0x1021 if short_crc & 0x8000 else short_crc << 1)
            crc = (crc >> 1) ^ 0xEDB88320 if crc & 1 else crc >> 1
        _crc16[byte] = short_crc
        _crc32[byte] = crc


_make_tables()


cdef unsigned slot_at(const char* key, Py_ssize_t size) noexcept nogil:
    """Do what keyspace/slots.slot_of does."""
    cdef const char* opening = <const char*>memchr(key, c"{", size)
    cdef const char* closing
    if opening != NULL:
        closing = <const char*>memchr(opening + 1, c"}", key + size - opening - 1)
        if closing != NULL and closing > opening + 1:
            key = opening + 1
            size = closing - key
    cdef uint16_t crc = 0
    cdef Py_ssize_t at
    for at in range(size):
        crc = <uint16_t>((crc << 8) ^ _crc16[<uint8_t>(crc >> 8) ^ <uint8_t>key[at]])
    return crc & 16383


cdef uint32_t crc32_at(const char* key, Py_ssize_t size) noexcept nogil:
    """Return the CRC-32 of a key."""
    cdef uint32_t crc = 0xFFFFFFFF
    cdef Py_ssize_t at
    for at in range(size):
        crc = (crc >> 8) ^ _crc32[(crc ^ <uint8_t>key[at]) & 0xFF]
    return ~crc


cdef bint spells_integer(const char* text, Py_ssize_t size, long long* value) noexcept nogil:
    """Tell whether a text is a canonical 64-bit integer, as keyspace/values.compact does."""
    cdef Py_ssize_t at
    cdef uint64_t magnitude = 0, digit, most
    if size == 0 or size > 20:
        return False
    cdef bint is_negative = text[0] == c"-"
    cdef Py_ssize_t first = 1 if is_negative else 0
    if first == size or size - first > 19 or (text[first] == c"0" and size > 1):
        return False
    for at in range(first, size):
        if not c"0" <= text[at] <= c"9":
            return False
        digit = text[at] - c"0"
        magnitude = 10 * magnitude + digit
    most = <uint64_t>INT64_MAX + (1 if is_negative else 0)
    if magnitude > most:
        return False
    value[0] = <long long>(0 - magnitude) if is_negative else <long long>magnitude
    return True


cdef bint has_prefix(tuple prefixes, const char* key, Py_ssize_t size) noexcept:
    """Tell whether a key begins with one of some texts."""
    cdef Py_ssize_t length
    for prefix in prefixes:
        length = PyBytes_GET_SIZE(prefix)
        if length <= size and memcmp(key, PyBytes_AS_STRING(prefix), length) == 0:
            return True
    return False


# -- one key -------------------------------------------------------------------------------------------------------


cdef bint find(object db, bytes key, Found* found) except -1:
    """Look a key up; return False for a fork, and for a key whose deadline has passed."""
    if type(db) is not Database:
        return False
    found.slot = slot_at(PyBytes_AS_STRING(key), PyBytes_GET_SIZE(key))
    keys = (<list>db.values)[found.slot]
    found.value = dict_item(<PyObject*>keys, <PyObject*>key)
    found.deadline = NULL
    if found.value == NULL:
        return True
    deadlines = (<list>db.expires)[found.slot]
    if deadlines is not None:
        found.deadline = dict_item(<PyObject*>deadlines, <PyObject*>key)
    return found.deadline == NULL or PyLong_AsLongLong(<object>found.deadline) > <long long>db.clock.now_ms


cdef bint is_of_interest(object interest, bytes key) except -1:
    """Tell whether a key is among those of an Interest (keyspace/listeners)."""
    for keys in <tuple>(<tuple>interest)[0]:
        if PyDict_Contains(keys, key):
            return True
    return has_prefix(<tuple>(<tuple>interest)[1], PyBytes_AS_STRING(key), PyBytes_GET_SIZE(key))


cdef bint is_unheard(object db, bytes key) except -1:
    """Tell whether a key may change without a word to a snapshot, a watch or a listener."""
    saver = db.saver
    return saver is None or (saver is db.watches and db.notifications is None and not is_of_interest(saver.interest, key))


cdef int store(object db, const Found* found, bytes key, object value) except -1:
    """Do what Database.store does for a string."""
    cdef dict keys = (<list>db.values)[found.slot]
    cdef Py_ssize_t growth = string_cost(<PyObject*>value)
    if found.value == NULL:
        if not 0 < len(keys) < <Py_ssize_t>database.SPARSE_MAX or db.order is not None:
            db.store(found.slot, key, value)
            return 0
        db.key_count += 1
        growth += (PyBytes_GET_SIZE(key) + 48) & -16
    elif string_cost(found.value) < 0:
        db.store(found.slot, key, value)
        return 0
    else:
        growth -= string_cost(found.value)
    if growth:
        db.bytes_used += growth
    keys[key] = value
    return 0


cdef int set_expiry(object db, const Found* found, bytes key, long long deadline_ms) except -1:
    """Do what Database.set_expiry does. The key is stored; ``found`` may be of the moment before."""
    cdef list expires = db.expires
    cdef dict keys, deadlines
    if expires is NO_EXPIRY_TIMES or db.order is not None:
        db.set_expiry(key, deadline_ms)
        db.changes -= 1
        return 0
    if found.value != NULL:
        # All three dicts shall hold one object as the key.
        keys = (<list>db.values)[found.slot]
        keys[key] = keys.pop(key)
    deadlines = expires[found.slot]
    if deadlines is None:
        deadlines = expires[found.slot] = {}
    index = db.expiry
    if found.deadline == NULL:
        db.expiry_count += 1
        db.bytes_used += EXPIRY_BYTES
    else:
        unschedule(index, key, deadlines.pop(key))
    cdef object deadline = deadline_ms
    deadlines[key] = deadline
    cdef dict bucket = _bucket_of(index, key, deadline_ms, True)
    if bucket is None:
        index.add(key, deadline)
    else:
        bucket[key] = deadline
    return 0


cdef int unschedule(object index, bytes key, long long deadline_ms) except -1:
    """Do what ExpiryIndex.discard does."""
    cdef dict bucket = _bucket_of(index, key, deadline_ms, False)
    # The last key of a dict takes the dict along, and a key that moves between the rims is rare.
    if bucket is None or len(bucket) == 1 or bucket.pop(key, None) is None:
        index.discard(key, deadline_ms)
    return 0


cdef dict _bucket_of(object index, bytes key, long long deadline_ms, bint is_new):
    """Return the dict of the expiry index that a key goes into, or is most likely in; None if there is none."""
    cdef bint is_near = deadline_ms >> FAR_BITS <= <long long>index.turned
    rim = index.near if is_near else index.far
    cdef object number = deadline_ms >> (NEAR_BITS if is_near else FAR_BITS)
    cdef dict bucket = (<dict>rim.buckets).get(number)
    if bucket is None or (len(bucket) < CHUNK_KEYS_MAX if is_new else key in bucket):
        return bucket
    cdef dict pieces = (<dict>rim.crowded).get(number)
    return None if pieces is None else pieces.get(crc32_at(PyBytes_AS_STRING(key), PyBytes_GET_SIZE(key)) % PIECES)
