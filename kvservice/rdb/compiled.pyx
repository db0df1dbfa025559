"""The loops of the RDB format. rdb/strings.py, file.py, footprint.py, listpack.py and streams.py describe its parts.

The .pxi files of this folder are included at the end. Readers raise ValueError for invalid input.
"""

cimport cython
from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_FromStringAndSize, PyBytes_GET_SIZE
from cpython.float cimport PyFloat_FromString
from libc.math cimport signbit
from libc.stdint cimport int64_t, uint8_t, uint16_t, uint32_t, uint64_t
from libc.string cimport memcmp, memcpy
from kvservice.protocol.integers cimport digits_before, spells_integer
from kvservice.structures.entries cimport Id, id_of, number_of, packed as packed_entry
from kvservice.structures.listpack_sizes cimport backlen_bytes, element_bytes, integer_element_bytes

from kvservice import structures
from kvservice.rdb import lzf
from kvservice.rdb.lzf import compress, expanded
from kvservice.keyspace.pausing import pause

cdef object Hash = structures.Hash, List = structures.List, Set = structures.Set, SortedSet = structures.SortedSet

cdef enum:  # types of values, and of the nodes of a list, as in values.py
    SET = 2
    HASH = 4
    SORTED_SET = 5
    SET_INTSET = 11
    HASH_LISTPACK = 16
    SORTED_SET_LISTPACK = 17
    QUICKLIST = 18
    SET_LISTPACK = 20
    PLAIN_NODE = 1
    PACKED_NODE = 2

cdef enum:
    COMPRESSED_BYTES_MIN = 21
    DIGITS_MAX = 19
    LENGTH_BYTES_MAX = 5
    SCORE_BYTES = 8
    HEADER_BYTES = 6
    ELEMENT_OVERHEAD = 8
    END = 0xFF


cdef bytes _shown(int64_t number):
    """Return an integer as text."""
    cdef char[DIGITS_MAX + 2] digits
    cdef char* end = digits + sizeof(digits)
    cdef char* first = digits_before(end, <uint64_t>number if number >= 0 else 0 - <uint64_t>number)
    if number < 0:
        first -= 1
        first[0] = c"-"
    return PyBytes_FromStringAndSize(first, end - first)


# -- strings of the RDB format -----------------------------------------------------------------------------------------


cdef uint8_t* _write_length(uint8_t* to, uint64_t size) noexcept:
    if size < 1 << 6:
        to[0] = <uint8_t>size
        return to + 1
    if size < 1 << 14:
        to[0] = <uint8_t>(0x40 | size >> 8)
        to[1] = <uint8_t>size
        return to + 2
    to[0] = 0x80
    to[1], to[2], to[3], to[4] = <uint8_t>(size >> 24), <uint8_t>(size >> 16), <uint8_t>(size >> 8), <uint8_t>size
    return to + 5


cdef uint8_t* _write_string(uint8_t* to, bytes text) except NULL:
    cdef const uint8_t* source = <const uint8_t*>PyBytes_AS_STRING(text)
    cdef Py_ssize_t size = PyBytes_GET_SIZE(text), width
    cdef long long number = 0
    cdef bytes packed
    if spells_integer(<const char*>source, size, &number) and -(<int64_t>1 << 31) <= number < <int64_t>1 << 31:
        width = 1 if -128 <= number < 128 else 2 if -32768 <= number < 32768 else 4
        to[0] = <uint8_t>(0xC0 | width >> 1)
        memcpy(to + 1, &number, width)
        return to + 1 + width
    if size >= COMPRESSED_BYTES_MIN:
        packed = compress(text)
        if packed is not None:
            to[0] = 0xC3
            to = _write_length(_write_length(to + 1, PyBytes_GET_SIZE(packed)), size)
            memcpy(to, PyBytes_AS_STRING(packed), PyBytes_GET_SIZE(packed))
            return to + PyBytes_GET_SIZE(packed)
    to = _write_length(to, size)
    memcpy(to, source, size)
    return to + size


def encoded_strings(list texts) -> bytes:
    """Encode and concatenate strings."""
    cdef Py_ssize_t room = 0
    cdef bytes text
    for text in texts:
        room += PyBytes_GET_SIZE(text) + 2 * LENGTH_BYTES_MAX
    cdef bytes encoded = PyBytes_FromStringAndSize(NULL, room)
    cdef uint8_t* start = <uint8_t*>PyBytes_AS_STRING(encoded)
    cdef uint8_t* to = start
    for text in texts:
        to = _write_string(to, text)
    return encoded[: to - start]


def encoded_scored(list pairs) -> bytes:
    """Encode and concatenate pairs of string and score."""
    cdef Py_ssize_t room = 0
    cdef bytes text
    cdef double score
    for text, score in pairs:
        room += PyBytes_GET_SIZE(text) + 2 * LENGTH_BYTES_MAX + SCORE_BYTES
    cdef bytes encoded = PyBytes_FromStringAndSize(NULL, room)
    cdef uint8_t* start = <uint8_t*>PyBytes_AS_STRING(encoded)
    cdef uint8_t* to = start
    for text, score in pairs:
        to = _write_string(to, text)
        memcpy(to, &score, SCORE_BYTES)
        to += SCORE_BYTES
    return encoded[: to - start]


@cython.final
@cython.freelist(4)
cdef class _Reader:
    """A cursor in a payload."""

    cdef const uint8_t* start
    cdef Py_ssize_t at, end
    cdef Py_ssize_t saved  # bytes that compression saved in the skipped strings

    cdef inline const uint8_t* take(self, uint64_t size) except NULL:
        """Return a pointer to the next ``size`` bytes, and advance past them."""
        if size > <uint64_t>(self.end - self.at):
            raise ValueError("unexpected end of RDB data")
        self.at += <Py_ssize_t>size
        return self.start + self.at - size

    cdef uint64_t length(self) except? 0xFFFFFFFFFFFFFFFF:
        cdef uint8_t first = self.take(1)[0]
        cdef const uint8_t* more
        cdef uint64_t size = 0
        cdef int width, i
        if first < 0x40:
            return first
        if first < 0x80:
            return <uint64_t>(first & 0x3F) << 8 | self.take(1)[0]
        if first > 0x81:
            raise ValueError("invalid length encoding")
        width = 8 if first & 1 else 4
        more = self.take(width)
        for i in range(width):
            size = size << 8 | more[i]
        return size

    cdef bytes string(self):
        cdef const uint8_t* source
        cdef uint64_t size, packed_size
        cdef uint8_t first
        if self.at >= self.end:
            raise ValueError("unexpected end of RDB data")
        first = self.start[self.at]
        if first < 0xC0:
            size = self.length()
            source = self.take(size)
            return PyBytes_FromStringAndSize(<const char*>source, <Py_ssize_t>size)
        self.at += 1
        if first == 0xC0:
            return _shown(<signed char>self.take(1)[0])
        if first == 0xC1:
            source = self.take(2)
            return _shown(<short>(source[0] | source[1] << 8))
        if first == 0xC2:
            source = self.take(4)
            return _shown(<int>(source[0] | source[1] << 8 | source[2] << 16 | <uint32_t>source[3] << 24))
        if first == 0xC3:
            packed_size = self.length()
            size = self.length()
            source = self.take(packed_size)
            return expanded(PyBytes_FromStringAndSize(<const char*>source, <Py_ssize_t>packed_size), size)
        raise ValueError("invalid string encoding")

    cdef list listpack(self):
        """Return the elements of a string that is a listpack."""
        cdef uint64_t size
        cdef const uint8_t* source
        if self.at < self.end and self.start[self.at] >= 0xC0:
            return texts_of_listpack(self.string())
        size = self.length()
        source = self.take(size)
        return _texts_of_listpack(_reader_at(source, <Py_ssize_t>size))


cdef inline _Reader _reader_at(const uint8_t* start, Py_ssize_t size):
    cdef _Reader reader = _Reader.__new__(_Reader)
    reader.start, reader.end = start, size
    return reader


cdef inline _Reader _reader_of(bytes body, Py_ssize_t at):
    """Return a reader of bytes that the caller keeps alive."""
    cdef _Reader reader = _reader_at(<const uint8_t*>PyBytes_AS_STRING(body), PyBytes_GET_SIZE(body))
    reader.at = at
    return reader


def strings_at(bytes body, Py_ssize_t position, Py_ssize_t count) -> tuple[list[bytes], int]:
    """Read ``count`` strings; return them and their end position."""
    cdef _Reader reader = _reader_of(body, position)
    cdef list texts = [reader.string() for _ in range(count)]
    return texts, reader.at


def scored_at(bytes body, Py_ssize_t position, Py_ssize_t count) -> tuple[list[tuple[bytes, float]], int]:
    """Read ``count`` pairs of string and score; return them and their end position."""
    cdef _Reader reader = _reader_of(body, position)
    cdef list pairs = []
    cdef double score
    cdef bytes text
    for _ in range(count):
        text = reader.string()
        memcpy(&score, reader.take(SCORE_BYTES), SCORE_BYTES)
        if score != score:
            raise ValueError("the score is NaN")
        pairs.append((text, score))
    return pairs, reader.at


# -- keys of a file ----------------------------------------------------------------------------------------------------
# These loops stop before a record that is unusual, incomplete or wrong. Python reads that one, and raises the error.


cdef uint64_t _skip_string(_Reader reader) except? 0xFFFFFFFFFFFFFFFF:
    """Skip a string; return its length as file.string_bytes does."""
    cdef uint8_t first = reader.take(1)[0]
    cdef uint64_t size = 0, stored
    if 0xC0 <= first <= 0xC2:
        stored = 1 << (first & 3)
    elif first == 0xC3:
        stored = reader.length()
        size = reader.length()
    else:
        reader.at -= 1
        stored = size = reader.length()
    reader.take(stored)
    if size > stored:
        reader.saved += <Py_ssize_t>min(size - stored, <uint64_t>1 << 30)
    return size


cdef struct _Key:
    bint has_expiry
    int64_t expiry_ms
    uint8_t rdb_type
    Py_ssize_t name_at, value_at
    uint64_t string_bytes


cdef int _skip_key(_Reader reader, _Key* key) except -1:
    """Skip a key, and note where its parts are. The numbers are those of file.py and values.py."""
    cdef uint8_t rdb_type = reader.take(1)[0]
    cdef uint64_t count
    key.has_expiry = rdb_type == 0xFC
    if key.has_expiry:
        memcpy(&key.expiry_ms, reader.take(8), 8)
        rdb_type = reader.take(1)[0]
    if rdb_type == 0xF8:
        reader.length()
        rdb_type = reader.take(1)[0]
    elif rdb_type == 0xF9:
        rdb_type = reader.take(2)[1]
    key.rdb_type, key.name_at = rdb_type, reader.at
    _skip_string(reader)
    key.value_at = reader.at
    if rdb_type in (0, 10, 11, 12, 13, 16, 17, 20):
        key.string_bytes = _skip_string(reader)
        return 0
    if rdb_type not in (1, 2, 4, 5, 14, 18):
        raise ValueError("the fast path does not support this record")
    count = reader.length()
    while count:
        count -= 1
        if rdb_type == 18:
            reader.length()
        _skip_string(reader)
        if rdb_type == 4:
            _skip_string(reader)
        elif rdb_type == 5:
            reader.take(SCORE_BYTES)
    return 0


def skip_keys(bytes content, Py_ssize_t at, Py_ssize_t bytes_max, Py_ssize_t count_max) -> tuple[int, int, int]:
    """Skip complete keys within the limits; return their number, their uncompressed size, and their end position."""
    cdef _Reader reader = _reader_of(content, at)
    cdef _Key key
    cdef Py_ssize_t count = 0, size = 0, start = at
    reader.end = min(reader.end, at + bytes_max)
    try:
        while count < count_max:
            _skip_key(reader, &key)
            if reader.at - start + reader.saved > bytes_max:
                break
            count, size, at = count + 1, reader.at - start + reader.saved, reader.at
    except ValueError:
        pass
    return count, size, at


def read_keys(
    bytes records, Py_ssize_t at, list strings, list others, Py_ssize_t count_max, Py_ssize_t key_bytes_max,
    uint64_t value_bytes_max,
) -> int:
    """Append keys to the two lists as ``file.keys_in`` does; return the position of the first key left out."""
    cdef _Reader reader = _reader_of(records, at)
    cdef _Key key
    cdef Py_ssize_t end
    cdef bytes name, body
    try:
        while len(strings) + len(others) < count_max:
            _skip_key(reader, &key)
            end, reader.at = reader.at, key.name_at
            name = reader.string()
            expiry_ms = <object>key.expiry_ms if key.has_expiry else None
            if key.rdb_type == 0 and len(name) <= key_bytes_max and key.string_bytes <= value_bytes_max:
                strings.append((expiry_ms, name, reader.string()))
            else:
                body = PyBytes_FromStringAndSize(NULL, 1 + end - key.value_at)
                PyBytes_AS_STRING(body)[0] = <char>key.rdb_type
                memcpy(PyBytes_AS_STRING(body) + 1, reader.start + key.value_at, end - key.value_at)
                others.append((expiry_ms, name, body))
            at = reader.at = end
    except ValueError:
        pass
    return at


# -- listpacks ---------------------------------------------------------------------------------------------------------


cdef void _write_backlen(uint8_t* to, uint64_t size, int width) noexcept:
    cdef int at = width
    while at:
        at -= 1
        to[at] = <uint8_t>(size & 0x7F | (0x80 if at else 0))
        size >>= 7


cdef uint8_t* _write_entry(uint8_t* to, bytes text) noexcept:
    cdef Py_ssize_t size = PyBytes_GET_SIZE(text)
    cdef long long number = 0
    cdef int head, backlen
    cdef uint32_t size_32
    if spells_integer(PyBytes_AS_STRING(text), size, &number):
        size = integer_element_bytes(number) - 1
        if size == 1:
            to[0] = <uint8_t>number
        elif size == 2:
            to[0] = <uint8_t>(0xC0 | number >> 8 & 0x1F)
            to[1] = <uint8_t>number
        else:
            to[0] = <uint8_t>(0xF1 + size - 3 if size < 9 else 0xF4)
            memcpy(to + 1, &number, size - 1)
        to[size] = <uint8_t>size
        return to + size + 1
    head = 1 if size < 64 else 2 if size < 4096 else 5
    if head == 1:
        to[0] = <uint8_t>(0x80 | size)
    elif head == 2:
        to[0] = <uint8_t>(0xE0 | size >> 8)
        to[1] = <uint8_t>size
    else:
        to[0] = 0xF0
        size_32 = <uint32_t>size
        memcpy(to + 1, &size_32, 4)
    memcpy(to + head, PyBytes_AS_STRING(text), size)
    size += head
    backlen = backlen_bytes(size)
    _write_backlen(to + size, size, backlen)
    return to + size + backlen


cdef Py_ssize_t _node_end(
    list texts, Py_ssize_t first, Py_ssize_t bytes_max, Py_ssize_t count_max, Py_ssize_t* node_bytes
) except -1:
    """Return the index at which the next list node starts, and store this node's size in ``node_bytes``."""
    cdef Py_ssize_t size = HEADER_BYTES + 1, end = first
    cdef bytes text
    while end < len(texts):
        text = texts[end]
        if end > first and (size + PyBytes_GET_SIZE(text) + ELEMENT_OVERHEAD > bytes_max or end - first >= count_max):
            break
        size += element_bytes(PyBytes_AS_STRING(text), PyBytes_GET_SIZE(text))
        end += 1
    node_bytes[0] = size
    return end


def listpack_from(list texts, Py_ssize_t first, Py_ssize_t bytes_max, Py_ssize_t count_max) -> tuple[bytes, int]:
    """Return a listpack of as many elements as Redis puts in a node of a list, and where the next one begins."""
    cdef Py_ssize_t size = 0, at
    cdef Py_ssize_t end = _node_end(texts, first, bytes_max, count_max, &size)
    cdef bytes text
    cdef bytes packed = PyBytes_FromStringAndSize(NULL, size)
    cdef uint8_t* to = <uint8_t*>PyBytes_AS_STRING(packed)
    cdef uint32_t size_32 = <uint32_t>size
    cdef uint16_t count = <uint16_t>min(end - first, <Py_ssize_t>0xFFFF)
    memcpy(to, &size_32, 4)
    memcpy(to + 4, &count, 2)
    to += HEADER_BYTES
    for at in range(first, end):
        text = texts[at]
        to = _write_entry(to, text)
    to[0] = END
    return packed, end


cpdef list texts_of_listpack(bytes packed):
    """Return the elements of a listpack."""
    return _texts_of_listpack(_reader_of(packed, 0))


cdef struct _Element:
    const uint8_t* text  # NULL for an integer
    Py_ssize_t size
    int64_t number


cdef list _texts_of_listpack(_Reader reader):
    cdef Py_ssize_t count = _open_listpack(reader)
    cdef _Element element
    cdef list texts = []
    while reader.at < reader.end:
        _take_element(reader, &element)
        texts.append(_text_of(&element))
    _check_element_count(count, len(texts))
    return texts


cdef Py_ssize_t _open_listpack(_Reader reader) except -1:
    """Limit a reader of a listpack to its elements, and return the count in its header."""
    cdef const uint8_t* head = reader.take(HEADER_BYTES + 1)
    cdef uint32_t size = head[0] | head[1] << 8 | head[2] << 16 | <uint32_t>head[3] << 24
    reader.at = HEADER_BYTES
    reader.end -= 1
    if size != <uint64_t>reader.end + 1 or reader.start[reader.end] != END:
        raise ValueError("invalid listpack size or terminator")
    return head[4] | head[5] << 8


cdef int _check_element_count(Py_ssize_t in_header, Py_ssize_t found) except -1:
    if in_header != found and in_header != 0xFFFF:
        raise ValueError("the listpack's element count does not match its header")
    return 0


cdef inline bytes _text_of(const _Element* element):
    if element.text == NULL:
        return _shown(element.number)
    return PyBytes_FromStringAndSize(<const char*>element.text, element.size)


cdef int _take_element(_Reader reader, _Element* element) except -1:
    """Read an element and its backlen."""
    cdef Py_ssize_t start = reader.at
    cdef uint8_t[5] backlen
    _take_content(reader, element)
    cdef int width = backlen_bytes(reader.at - start)
    _write_backlen(backlen, reader.at - start, width)
    if memcmp(reader.take(width), backlen, width):
        raise ValueError("the length after a listpack element does not match its size")
    return 0


cdef inline int _take_content(_Reader reader, _Element* element) except -1:
    cdef uint8_t first = reader.take(1)[0]
    cdef const uint8_t* source
    cdef uint64_t size
    cdef int64_t number
    cdef int width
    element.text = NULL
    if first < 0x80:
        element.number = first
        return 0
    if first < 0xC0:
        size = first & 0x3F
    elif first < 0xE0:
        number = (first & 0x1F) << 8 | reader.take(1)[0]
        element.number = number - 8192 if number >= 4096 else number
        return 0
    elif first < 0xF0:
        size = (first & 0x0F) << 8 | reader.take(1)[0]
    elif first == 0xF0:
        source = reader.take(4)
        size = source[0] | source[1] << 8 | source[2] << 16 | <uint64_t>source[3] << 24
    elif first <= 0xF4:
        width = 8 if first == 0xF4 else first - 0xF1 + 2
        source = reader.take(width)
        element.number = -1 if source[width - 1] & 0x80 else 0
        memcpy(&element.number, source, width)
        return 0
    else:
        raise ValueError("invalid listpack element encoding")
    element.text = reader.take(size)
    element.size = <Py_ssize_t>size
    return 0


include "collections.pxi"
include "storing.pxi"
include "streams.pxi"
include "footprint.pxi"
