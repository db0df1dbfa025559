# A record: one key with its value and expiry time. Included by key_table.pyx.
#
# Layout: the size of the key, the size of the value and the flags, one byte each; the key; the value; the expiry time
# if there is one. Nothing is aligned. A long key, and any value but a short string or an integer, is a reference to an
# object, which the record owns.

cdef enum:  # the flags
    EXPIRES = 1
    IS_INTEGER = 2  # little-endian, in as few bytes as it needs
    IS_OBJECT = 4
    HAS_LONG_KEY = 8
    IS_DEAD = 16  # replaced or removed; it owns nothing

cdef enum:
    HEADER_BYTES = 3
    RECORD_BYTES_MAX = HEADER_BYTES + SHORT_KEY_BYTES_MAX + SHORT_VALUE_BYTES_MAX + 8

cdef packed struct LongKey:  # With its hashes, so that splitting a bucket does not have to read megabytes.
    PyObject* key
    uint64_t hash
    uint32_t crc


cdef inline uint64_t hash_at(const char* key, Py_ssize_t size) noexcept:
    """Return Python's hash of a text, which is SipHash, mixed with the secret of this process."""
    cdef uint64_t product = <uint64_t>hash_function.hash(key, size) * secret
    return product ^ product >> 32


cdef inline uint64_t place_from(uint64_t slot, uint64_t crc, uint64_t hash) noexcept:
    return slot << SLOT_AT | crc >> DROPPED_CRC_BITS << CRC_AT | hash & ((<uint64_t>1 << CRC_AT) - 1)


cdef inline uint32_t size_of(const uint8_t* record) noexcept:
    return HEADER_BYTES + record[0] + record[1] + 8 * (record[2] & EXPIRES)


cdef inline uint8_t* value_start(const uint8_t* record) noexcept:
    return <uint8_t*>record + HEADER_BYTES + record[0]


cdef inline const LongKey* long_key_in(const uint8_t* record) noexcept:
    return <const LongKey*>(record + HEADER_BYTES)


cdef inline Text text_in(const uint8_t* record) noexcept:
    cdef PyObject* key
    if not record[2] & HAS_LONG_KEY:
        return Text(<const char*>record + HEADER_BYTES, record[0])
    key = long_key_in(record).key
    return Text(PyBytes_AS_STRING(<object>key), PyBytes_GET_SIZE(<object>key))


cdef inline bytes key_in(const uint8_t* record):
    if record[2] & HAS_LONG_KEY:
        return <bytes>long_key_in(record).key
    return PyBytes_FromStringAndSize(<const char*>record + HEADER_BYTES, record[0])


cdef uint64_t hash_in(const uint8_t* record) noexcept:
    if record[2] & HAS_LONG_KEY:
        return long_key_in(record).hash
    return hash_at(<const char*>record + HEADER_BYTES, record[0])


cdef uint64_t place_in(const uint8_t* record, uint64_t slot) noexcept:
    if record[2] & HAS_LONG_KEY:
        return place_from(slot, long_key_in(record).crc, long_key_in(record).hash)
    return place_from(slot, crc32_at(<const char*>record + HEADER_BYTES, record[0]), hash_in(record))


cdef inline int64_t time_in(const uint8_t* record) noexcept:
    cdef int64_t expiry_ms = NONE_MS
    if record[2] & EXPIRES:
        memcpy(&expiry_ms, value_start(record) + record[1], 8)
    return expiry_ms


cdef inline PyObject* object_in(const uint8_t* record) noexcept:
    cdef PyObject* value = NULL
    if record[2] & IS_OBJECT:
        memcpy(&value, value_start(record), sizeof(PyObject*))
    return value


cdef object value_in(const uint8_t* record):
    cdef const uint8_t* start = value_start(record)
    cdef int at = record[1] - 1
    cdef int64_t number
    if record[2] & IS_OBJECT:
        return <object>object_in(record)
    if not record[2] & IS_INTEGER:
        return PyBytes_FromStringAndSize(<const char*>start, record[1])
    number = <int8_t>start[at]
    while at:
        at -= 1
        number = number * 256 + start[at]
    return number


cdef inline void write_key(uint8_t* record, bytes key, uint64_t hash) noexcept:
    """Begin a record. It takes no reference."""
    cdef Py_ssize_t size = PyBytes_GET_SIZE(key)
    cdef LongKey long_key
    if size <= SHORT_KEY_BYTES_MAX:
        record[0], record[2] = size, 0
        memcpy(record + HEADER_BYTES, PyBytes_AS_STRING(key), size)
        return
    long_key.key, long_key.hash, long_key.crc = <PyObject*>key, hash, crc32_at(PyBytes_AS_STRING(key), size)
    record[0], record[2] = sizeof(LongKey), HAS_LONG_KEY
    memcpy(record + HEADER_BYTES, &long_key, sizeof(LongKey))


cdef struct Stored:  # a value, as a record has it
    const void* start
    uint8_t size, flags
    uint8_t own[8]


cdef inline int encode(object value, Stored* stored) except -1:
    """Choose the form of a value. The result borrows from it."""
    cdef PyObject* reference = <PyObject*>value
    cdef long long number
    cdef int overflow = 0
    if type(value) is bytes and PyBytes_GET_SIZE(value) <= SHORT_VALUE_BYTES_MAX:
        stored.start, stored.size, stored.flags = PyBytes_AS_STRING(value), PyBytes_GET_SIZE(value), 0
        return 0
    stored.start = stored.own
    if type(value) is int:
        number = PyLong_AsLongLongAndOverflow(value, &overflow)
        if not overflow:
            stored.size, stored.flags = 1, IS_INTEGER
            stored.own[0] = <uint8_t>number
            while not -128 <= number <= 127:
                number >>= 8
                stored.own[stored.size] = <uint8_t>number
                stored.size += 1
            return 0
    if value is None:
        raise TypeError("None is not a value")
    stored.size, stored.flags = sizeof(PyObject*), IS_OBJECT
    memcpy(stored.own, &reference, sizeof(PyObject*))
    return 0


cdef inline void write_value(uint8_t* record, const Stored* stored) noexcept:
    """Write the value after the key. It takes no reference."""
    record[1] = stored.size
    record[2] = record[2] & ~(IS_INTEGER | IS_OBJECT) | stored.flags
    memcpy(value_start(record), stored.start, stored.size)


cdef inline void write_time(uint8_t* record, int64_t expiry_ms) noexcept:
    """End a record, after its value."""
    if expiry_ms == NONE_MS:
        record[2] &= ~EXPIRES
    else:
        record[2] |= EXPIRES
        memcpy(value_start(record) + record[1], &expiry_ms, 8)


cdef inline PyObject* long_key_object(const uint8_t* record) noexcept:
    return long_key_in(record).key if record[2] & HAS_LONG_KEY else NULL
