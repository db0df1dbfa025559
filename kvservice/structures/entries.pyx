# cython: boundscheck=False, wraparound=False, cdivision=True, initializedcheck=False
"""The loops over stream entries: their size in a listpack, packing them, and building replies from them.

Guarantees: the sizes are those of Redis 7.2's listpacks (redis/src/t_stream.c, streamAppendItem).
"""

from bisect import bisect_right

from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_FromStringAndSize, PyBytes_GET_SIZE
from cpython.object cimport PyObject
from cpython.pyport cimport PY_SSIZE_T_MAX
from libc.stdint cimport int64_t, uint32_t, uint64_t
from libc.string cimport memcmp, memcpy, memset

from kvservice.protocol.integers cimport digits_before
from kvservice.structures.listpack_sizes cimport element_bytes, integer_element_bytes

cdef extern from *:
    """
    #if PY_VERSION_HEX >= 0x030D0000
    static int redan_id_at(PyObject *number, unsigned char *bytes) {
        Py_ssize_t needed = PyLong_AsNativeBytes(number, bytes, 16,
            Py_ASNATIVEBYTES_LITTLE_ENDIAN | Py_ASNATIVEBYTES_UNSIGNED_BUFFER | Py_ASNATIVEBYTES_REJECT_NEGATIVE);
        if (needed > 16) PyErr_SetString(PyExc_OverflowError, "int too big to convert");
        return needed < 0 || needed > 16 ? -1 : 0;
    }
    static PyObject *redan_number_at(const unsigned char *bytes) {
        return PyLong_FromUnsignedNativeBytes(bytes, 16, Py_ASNATIVEBYTES_LITTLE_ENDIAN);
    }
    #else
    /* Before 3.13 there are only private functions for this. */
    static int redan_id_at(PyObject *number, unsigned char *bytes) {
        return _PyLong_AsByteArray((PyLongObject *)number, bytes, 16, 1, 0);
    }
    static PyObject *redan_number_at(const unsigned char *bytes) {
        return _PyLong_FromByteArray(bytes, 16, 1, 0);
    }
    #endif
    """
    int redan_id_at(object number, unsigned char *to) except -1
    object redan_number_at(const unsigned char *at)
    void PyObject_GC_UnTrack(void *container)

cdef enum:
    BILLION = 1000000000
    ID_DIGITS_MAX = 39


cdef Id id_of(object number) except *:
    cdef Id found
    redan_id_at(number, <unsigned char *>&found)
    return found


cdef object number_of(Id entry):
    return redan_number_at(<const unsigned char *>&entry)


cdef Py_ssize_t text_bytes(object text) except -1:
    return element_bytes(PyBytes_AS_STRING(text), PyBytes_GET_SIZE(text))


cdef Py_ssize_t measured(Id first, list fields, Id entry, list texts) except -1:
    cdef Py_ssize_t at, count = len(texts) // 2, total
    cdef bint is_same = count == len(fields)
    cdef object field, other
    total = 2 + integer_element_bytes(<int64_t>(entry.milliseconds - first.milliseconds))
    total += integer_element_bytes(<int64_t>(entry.sequence - first.sequence))
    for at in range(count):
        if not is_same:
            break
        field, other = texts[2 * at], fields[at]
        is_same = PyBytes_GET_SIZE(field) == PyBytes_GET_SIZE(other) and not memcmp(
            PyBytes_AS_STRING(field), PyBytes_AS_STRING(other), PyBytes_GET_SIZE(field)
        )
    for at in range(count):
        total += text_bytes(texts[2 * at + 1])
        if not is_same:
            total += text_bytes(texts[2 * at])
    if is_same:
        return total + integer_element_bytes(count + 3)
    return total + integer_element_bytes(count) + integer_element_bytes(2 * count + 4)


def entry_bytes(first_id, list fields, entry_id, texts):
    """Return the size of an entry in the listpack of a node with this master id and these fields."""
    return measured(id_of(first_id), fields, id_of(entry_id), list(texts))


cdef inline int width_of(Py_ssize_t size) noexcept:
    return 1 if size < 1 << 8 else 2 if size < 1 << 16 else 4


cdef char *put_size(char *out, unsigned char head, Py_ssize_t size, int width) noexcept:
    """Write the MessagePack header of an array or a binary; return its end."""
    cdef int at
    out[0] = <char>head
    for at in range(width):
        out[width - at] = <char>(size >> 8 * at & 0xFF)
    return out + width + 1


cdef bytes packed(list texts):
    cdef Py_ssize_t count = len(texts), size, total = 1 if count < 16 else 1 + max(2, width_of(count))
    cdef char *out
    for text in texts:
        size = PyBytes_GET_SIZE(text)
        total += 1 + width_of(size) + size
    body = PyBytes_FromStringAndSize(NULL, total)
    out = PyBytes_AS_STRING(body)
    if count < 16:
        out = put_size(out, <unsigned char>(0x90 | count), 0, 0)
    else:
        out = put_size(out, 0xDC if count < 1 << 16 else 0xDD, count, max(2, width_of(count)))
    for text in texts:
        size = PyBytes_GET_SIZE(text)
        out = put_size(out, 0xC4 if size < 1 << 8 else 0xC5 if size < 1 << 16 else 0xC6, size, width_of(size))
        memcpy(out, PyBytes_AS_STRING(text), size)
        out += size
    return body


def body_of(texts):
    """Pack strings as a MessagePack array, in a buffer of exactly the needed size."""
    return packed(list(texts))


cdef Py_ssize_t size_at(const unsigned char **place, int width) noexcept:
    cdef Py_ssize_t size = 0
    for _ in range(width):
        size = size << 8 | place[0][0]
        place[0] += 1
    return size


cdef list texts_at(const unsigned char *place):
    """Return the texts that were packed: a MessagePack array of binaries."""
    cdef unsigned char head = place[0]
    cdef Py_ssize_t count, size
    cdef list texts = []
    place += 1
    count = head & 0x0F if head < 0xA0 else size_at(&place, 2 if head == 0xDC else 4)
    for _ in range(count):
        head = place[0]
        place += 1
        size = size_at(&place, 1 << (head - 0xC4))
        texts.append(PyBytes_FromStringAndSize(<const char *>place, size))
        place += size
    return texts


cdef bytes shown(Id entry):
    """Return the text of an id."""
    cdef char text[48]
    cdef char *first = digits_before(text + 48, entry.sequence) - 1
    first[0] = c"-"
    first = digits_before(first, entry.milliseconds)
    return PyBytes_FromStringAndSize(first, text + 48 - first)


cdef char *put_id_before(char *end, Id entry) noexcept nogil:
    """Write an id as one decimal number that ends at ``end``; return its start."""
    cdef uint64_t upper, lower
    cdef char *start
    # Long division by 10^9, in 32-bit pieces, takes off nine digits at a time until the rest fits in 64 bits.
    while entry.milliseconds:
        upper = entry.milliseconds % BILLION << 32 | entry.sequence >> 32
        lower = upper % BILLION << 32 | <uint32_t>entry.sequence
        entry.milliseconds //= BILLION
        entry.sequence = upper // BILLION << 32 | lower // BILLION
        start = digits_before(end, lower % BILLION)
        end -= 9
        memset(end, c"0", start - end)
    return digits_before(end, entry.sequence)


def ids_repr(list ids):
    """Return ``repr(ids).encode()``, which is slow for numbers of 128 bits."""
    cdef bytes room = PyBytes_FromStringAndSize(NULL, (ID_DIGITS_MAX + 2) * len(ids))
    cdef char *end = PyBytes_AS_STRING(room) + len(room)
    cdef char *start = end
    for number in reversed(ids):
        if start != end:
            start -= 2
            memcpy(start, b", ", 2)
        start = put_id_before(start, id_of(number))
    return b"[" + start[:end - start] + b"]"


cdef list answer_of(object number, object body):
    """Return an entry as a reply."""
    cdef list texts = texts_at(<const unsigned char *>PyBytes_AS_STRING(body))
    cdef list entry = [shown(id_of(number)), texts]
    # These lists cannot be part of a cycle. The garbage collector would traverse those of a long reply repeatedly.
    PyObject_GC_UnTrack(<void *>texts)
    PyObject_GC_UnTrack(<void *>entry)
    return entry


def answered(list entries):
    """Turn pairs of id and packed entry into replies."""
    return [answer_of(number, body) for number, body in entries]


cdef list replies_after(object entries, object known, Py_ssize_t count, list ids, Py_ssize_t bytes_max):
    """Return up to ``count`` entries after an id as replies, and append their ids to ``ids`` unless it is None.

    Return None if they take more than ``bytes_max``.
    """
    cdef object blocks = entries._blocks
    cdef list answer = [], numbers, bodies
    cdef Py_ssize_t at = max(0, <Py_ssize_t>bisect_right(entries._firsts, known) - 1), start, place
    while at < len(blocks) and len(answer) < count:
        numbers, bodies = blocks[at].ids, blocks[at].values
        start = 0 if answer else bisect_right(numbers, known)
        for place in range(start, min(len(numbers), start + count - len(answer))):
            bytes_max -= len(<bytes>bodies[place])
            if bytes_max < 0:
                return None
            answer.append(answer_of(numbers[place], bodies[place]))
            if ids is not None:
                ids.append(numbers[place])
        at += 1
    return answer


def answered_after(entries, known, Py_ssize_t count):
    """Return up to ``count`` entries after an id as replies."""
    return replies_after(entries, known, count, None, PY_SSIZE_T_MAX)
