# Reads lists, sets, hashes and sorted sets from their bodies. Included by compiled.pyx. Streams, the formats before
# Redis 7.0 and rare scores are left to ``collections._any_collection``.

cdef enum:
    PIECE = 500  # members that exist as Python objects at one time
    SMALL = 0
    LARGE = 1
    INTSET = 0
    LISTPACK = 1
    HASHTABLE = 2
    INTSET_HEADER_BYTES = 8


cdef struct _Limits:
    int64_t hash_entries, hash_bytes, zset_entries, zset_bytes, intset_entries, set_entries, set_bytes
    Py_ssize_t node_bytes, node_entries


cdef _Limits _limits_of(object thresholds, tuple node_limits) except *:
    return _Limits(
        thresholds.hash_max_listpack_entries, thresholds.hash_max_listpack_value,
        thresholds.zset_max_listpack_entries, thresholds.zset_max_listpack_value,
        thresholds.set_max_intset_entries, thresholds.set_max_listpack_entries, thresholds.set_max_listpack_value,
        node_limits[0], node_limits[1],
    )


def collection_of(bytes body, thresholds, tuple node_limits):
    """Return the collection that a body holds, or None if the general reader has to read it."""
    cdef _Limits limits = _limits_of(thresholds, node_limits)
    return _collection(body, &limits)


cdef object _collection(bytes body, const _Limits* limits):
    cdef _Reader reader = _reader_of(body, 0)
    cdef uint8_t rdb_type = reader.take(1)[0]
    if rdb_type == HASH_LISTPACK:
        return _packed_hash(reader.listpack(), limits)
    if rdb_type == SORTED_SET_LISTPACK:
        return _packed_sorted_set(reader.listpack(), limits)
    if rdb_type == SET_LISTPACK:
        return _packed_set(reader.listpack(), LISTPACK, limits.set_entries)
    if rdb_type == SET_INTSET:
        return _packed_set(_texts_of_intset(reader.string()), INTSET, limits.intset_entries)
    if rdb_type == QUICKLIST:
        return _quicklist(reader, limits)
    if rdb_type == SET:
        return _set(reader, limits)
    if rdb_type == HASH:
        return _hash(reader, limits)
    if rdb_type == SORTED_SET:
        return _sorted_set(reader, limits)
    return None


cdef object _finished(object value, Py_ssize_t count, int encoding):
    if not count or len(value) != count:
        raise ValueError("the collection is empty or has a duplicate member")
    if encoding:
        value.encoding = encoding
    return value


cdef Py_ssize_t _count(_Reader reader) except -1:
    cdef uint64_t count = reader.length()
    if count > <uint64_t>(reader.end - reader.at):
        raise ValueError("the element count exceeds the remaining bytes")
    return <Py_ssize_t>count


cdef list _strings(_Reader reader, Py_ssize_t count, Py_ssize_t* longest):
    cdef list texts = []
    cdef bytes text
    for _ in range(count):
        text = reader.string()
        longest[0] = max(longest[0], PyBytes_GET_SIZE(text))
        texts.append(text)
    return texts


cdef object _packed_hash(list texts, const _Limits* limits):
    cdef Py_ssize_t count = len(texts) // 2
    if len(texts) % 2:
        raise ValueError("a hash field has no value")
    value = Hash()
    value.put_all(texts, 0)
    return _finished(value, count, LARGE if count > limits.hash_entries else SMALL)


cdef object _hash(_Reader reader, const _Limits* limits):
    cdef Py_ssize_t count = _count(reader), longest = 0, first
    value = Hash()
    for first in range(0, count, PIECE):
        if first:
            pause()
        value.put_all(_strings(reader, 2 * min(<Py_ssize_t>PIECE, count - first), &longest), 0)
    return _finished(value, count, LARGE if count > limits.hash_entries or longest > limits.hash_bytes else SMALL)


cdef object _packed_set(list texts, int encoding, int64_t entries_max):
    value = Set()
    value.extend(texts)
    return _finished(value, len(texts), HASHTABLE if len(texts) > entries_max else encoding)


cdef list _texts_of_intset(bytes packed):
    cdef const uint8_t* source = <const uint8_t*>PyBytes_AS_STRING(packed)
    cdef uint32_t width = 0, count = 0
    cdef int64_t number, before = 0
    cdef list texts = []
    if len(packed) >= INTSET_HEADER_BYTES:
        memcpy(&width, source, 4)
        memcpy(&count, source + 4, 4)
    if width not in (2, 4, 8) or <uint64_t>len(packed) != INTSET_HEADER_BYTES + <uint64_t>width * count:
        raise ValueError("invalid intset header")
    source += INTSET_HEADER_BYTES
    for _ in range(count):
        number = -1 if source[width - 1] & 0x80 else 0
        memcpy(&number, source, width)
        if texts and number <= before:
            raise ValueError("the elements of an intset are not in ascending order")
        texts.append(_shown(number))
        before = number
        source += width
    return texts


cdef object _set(_Reader reader, const _Limits* limits):
    cdef Py_ssize_t count = _count(reader), longest = 0, first
    cdef bint fits_intset = count <= limits.intset_entries, are_numbers = fits_intset
    cdef long long number
    cdef list texts
    cdef bytes text
    value = Set()
    for first in range(0, count, PIECE):
        if first:
            pause()
        texts = _strings(reader, min(<Py_ssize_t>PIECE, count - first), &longest)
        value.extend(texts)
        for text in texts:
            are_numbers = are_numbers and spells_integer(PyBytes_AS_STRING(text), len(text), &number)
    if are_numbers:
        return _finished(value, count, INTSET)
    if fits_intset and count <= limits.set_entries and longest <= limits.set_bytes:
        return _finished(value, count, LISTPACK)
    return _finished(value, count, HASHTABLE)


cdef object _score_of(bytes text):
    """Parse a score. Return None for what Python must handle: infinity, -0, and unexpected characters."""
    cdef char letter
    cdef long long number = 0
    cdef double score
    if spells_integer(PyBytes_AS_STRING(text), len(text), &number):
        return <double>number
    for letter in text:
        if letter not in b"0123456789+-.eE":
            return None
    # For these characters, ``float`` accepts exactly what the pattern in rdb/values.py accepts.
    score = PyFloat_FromString(text)
    return None if score == 0 and signbit(score) else score


cdef object _packed_sorted_set(list texts, const _Limits* limits):
    cdef Py_ssize_t count = len(texts) // 2, at
    cdef list scores = [_score_of(texts[2 * at + 1]) for at in range(count)]
    if len(texts) % 2:
        raise ValueError("a sorted set member has no score")
    for score in scores:
        if score is None:
            return None
    value = SortedSet()
    value.put_all(texts, 0, scores)
    return _finished(value, count, LARGE if count > limits.zset_entries else SMALL)


cdef object _sorted_set(_Reader reader, const _Limits* limits):
    cdef Py_ssize_t count = _count(reader), longest = 0, done
    cdef double score
    cdef bytes member
    value = SortedSet()
    put = value.put
    for done in range(count):
        if done % PIECE == PIECE - 1:
            pause()
        member = reader.string()
        longest = max(longest, PyBytes_GET_SIZE(member))
        memcpy(&score, reader.take(SCORE_BYTES), SCORE_BYTES)
        if score != score:
            raise ValueError("the score is NaN")
        if score == 0 and signbit(score) and count <= limits.zset_entries:
            return None
        put(member, score)
    return _finished(value, count, LARGE if count > limits.zset_entries or longest > limits.zset_bytes else SMALL)


cdef object _quicklist(_Reader reader, const _Limits* limits):
    cdef Py_ssize_t nodes = _count(reader), count = 0, size = 0
    cdef uint64_t container
    cdef list texts = []
    value = List()
    for _ in range(nodes):
        if count:
            pause()
        container = reader.length()
        if container not in (PLAIN_NODE, PACKED_NODE):
            raise ValueError("invalid quicklist node type")
        texts = [reader.string()] if container == PLAIN_NODE else reader.listpack()
        value.extend(texts)
        count += len(texts)
    if nodes == 1 and _node_end(texts, 0, limits.node_bytes, limits.node_entries, &size) == count:
        return _finished(value, count, SMALL if size <= limits.node_bytes else LARGE)
    return _finished(value, count, LARGE)
