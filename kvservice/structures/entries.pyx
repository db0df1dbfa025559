# cython: boundscheck=False, wraparound=False, cdivision=True, initializedcheck=False
"""The loops over stream entries: their ids as text, storing them in nodes, and building replies from them.

Guarantees: the sizes are those of Redis 7.2's listpacks (redis/src/t_stream.c, streamAppendItem).
"""

from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_AsStringAndSize, PyBytes_FromStringAndSize, PyBytes_GET_SIZE
from libc.stdint cimport UINT64_MAX, int64_t, uint32_t, uint64_t
from libc.string cimport memchr, memcmp, memcpy, memset

from kvservice.protocol.integers cimport digits_before
from kvservice.structures.id_blocks cimport IdBlock, IdBlocks, count_below, ids_of, values_of
from kvservice.structures.listpack_sizes cimport element_bytes, integer_element_bytes

cdef extern from *:
    """
    static int redan_id_at(PyObject *number, unsigned char *bytes) {
        Py_ssize_t needed = PyLong_AsNativeBytes(number, bytes, 16,
            Py_ASNATIVEBYTES_LITTLE_ENDIAN | Py_ASNATIVEBYTES_UNSIGNED_BUFFER | Py_ASNATIVEBYTES_REJECT_NEGATIVE);
        if (needed > 16) PyErr_SetString(PyExc_OverflowError, "int too big to convert");
        return needed < 0 || needed > 16 ? -1 : 0;
    }
    static PyObject *redan_number_at(const unsigned char *bytes) {
        return PyLong_FromUnsignedNativeBytes(bytes, 16, Py_ASNATIVEBYTES_LITTLE_ENDIAN);
    }
    """
    int redan_id_at(object number, unsigned char *to) except -1
    object redan_number_at(const unsigned char *at)
    void PyObject_GC_UnTrack(void *container)

cdef enum:
    BILLION = 1000000000
    ID_DIGITS_MAX = 39
    _ENTRY_BYTES = 110
    _LISTPACK_BYTES_MAX = 1 << 30

ENTRY_BYTES = _ENTRY_BYTES
NODE_ENTRIES_MAX, NODE_BYTES_MAX = 100, 4096
LISTPACK_BYTES_MAX = _LISTPACK_BYTES_MAX


cdef Id id_of(object number) except *:
    cdef Id found
    redan_id_at(number, <unsigned char *>&found)
    return found


cdef object number_of(Id entry):
    return redan_number_at(<const unsigned char *>&entry)


cdef bint read_part(const char *at, const char *end, uint64_t *number) noexcept:
    """Parse one part of an id. Redis falls back to strtoull where its own parser fails, so accept what that accepts."""
    cdef bint is_canonical_negative = end - at > 1 and at[0] == c"-" and at[1] != c"0"
    cdef uint64_t found = 0, digit
    while at < end and (at[0] == c" " or c"\t" <= at[0] <= c"\r"):
        at += 1
    cdef bint has_minus = at < end and at[0] == c"-"
    at += has_minus or (at < end and at[0] == c"+")
    if at == end:
        return False
    while at < end:
        digit = <unsigned char>(at[0] - c"0")
        if digit > 9 or found > (UINT64_MAX - digit) // 10:
            return False
        found = 10 * found + digit
        at += 1
    number[0] = 0 - found if has_minus else found
    return not (is_canonical_negative and found <= <uint64_t>1 << 63)


def parsed_part(text):
    """Parse the milliseconds or the sequence of an id; return None if the text is invalid."""
    cdef char *at
    cdef Py_ssize_t size
    cdef uint64_t number
    PyBytes_AsStringAndSize(text, &at, &size)
    return <object>number if read_part(at, at + size, &number) else None


def parsed_id(text, uint64_t missing_sequence):
    """Parse an id, of which Redis reads only what precedes a zero byte; return None if the text is invalid."""
    cdef char *at
    cdef Py_ssize_t size
    cdef Id entry = Id(missing_sequence, 0)
    PyBytes_AsStringAndSize(text, &at, &size)
    cdef const char *end = <const char *>memchr(at, 0, size + 1)
    cdef const char *dash = <const char *>memchr(at, c"-", end - at)
    if dash != NULL and not read_part(dash + 1, end, &entry.sequence):
        return None
    return number_of(entry) if read_part(at, end if dash == NULL else dash, &entry.milliseconds) else None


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


cdef class NodeFields(IdBlock):
    """The metadata of a node, which ``Kept`` in structures/stream_nodes describes."""

    cdef public object first_id, last_id
    cdef public list fields
    cdef public Py_ssize_t had, size


cdef bint has_room(NodeFields node, list texts, object entries_max, object bytes_max) except -1:
    """Return whether Redis would add an entry to a node."""
    cdef Py_ssize_t had = node.had, size = node.size, count
    if had >= 1 << 7:
        count = (<object>node).count
        size += integer_element_bytes(count) + integer_element_bytes(had - count) - 4
    for text in texts:
        size += PyBytes_GET_SIZE(text)
    return size < (bytes_max or _LISTPACK_BYTES_MAX) and (not entries_max or had < entries_max)


def add_entry(stream, entry_id, texts, entries_max=NODE_ENTRIES_MAX, bytes_max=NODE_BYTES_MAX):
    """Append an entry with a new highest id. The last two arguments limit the size of a node. Hot path."""
    cdef IdBlocks entries = stream.entries
    cdef list words = texts if type(texts) is list else list(texts)
    cdef Py_ssize_t last = len(entries._blocks) - 1
    cdef bytes body = packed(words)
    cdef NodeFields node
    if last >= 0 and has_room(entries._blocks[last], words, entries_max, bytes_max):
        node = <NodeFields>entries.owned(last, False)
    else:
        node = entries.begin_for(entry_id, words)
    node.ids.append(entry_id)
    node.values.append(body)
    node.had += 1
    node.size += measured(id_of(node.first_id), node.fields, id_of(entry_id), words)
    node.last_id = stream.last_id = entry_id
    stream.added += 1
    entries.n += 1
    entries.heap += _ENTRY_BYTES + len(body)


def stream_cost(stream):
    """Estimated memory in bytes, updated on every change."""
    cdef Py_ssize_t cost = <Py_ssize_t>stream.heap + (<IdBlocks?>stream.entries).heap
    return cost if stream.idempotence is None else cost + stream.idempotence.heap


cdef Py_ssize_t size_at(const unsigned char **place, int width) noexcept:
    cdef Py_ssize_t size = 0
    for _ in range(width):
        size = size << 8 | place[0][0]
        place[0] += 1
    return size


cdef Py_ssize_t count_at(const unsigned char **place) noexcept:
    """Read the header of a MessagePack array."""
    cdef unsigned char head = place[0][0]
    place[0] += 1
    return head & 0x0F if head < 0xA0 else size_at(place, 2 if head == 0xDC else 4)


cdef list texts_at(const unsigned char *place):
    """Return the texts that were packed: a MessagePack array of binaries."""
    cdef unsigned char head
    cdef Py_ssize_t size
    cdef list texts = []
    for _ in range(count_at(&place)):
        head = place[0]
        place += 1
        size = size_at(&place, 1 << (head - 0xC4))
        texts.append(PyBytes_FromStringAndSize(<const char *>place, size))
        place += size
    return texts


def node_content(bytes packed_node not None):
    """Return the ids and bodies of a node from a MessagePack array of two arrays. An id has 16 bytes, big-endian."""
    cdef const unsigned char *place = <const unsigned char *>PyBytes_AS_STRING(packed_node) + 1
    cdef list ids = []
    cdef Id entry
    cdef int at
    for _ in range(count_at(&place)):
        for at in range(16):
            (<unsigned char *>&entry)[at] = place[17 - at]
        place += 18
        ids.append(number_of(entry))
    return ids, texts_at(place)


cpdef bytes shown(object number):
    """Return the text of an id."""
    cdef Id entry = id_of(number)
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


cpdef list answer_of(object number, bytes body):
    """Return an entry as a reply."""
    assert body is not None
    cdef list texts = texts_at(<const unsigned char *>PyBytes_AS_STRING(body))
    cdef list entry = [shown(number), texts]
    # These lists cannot be part of a cycle. The garbage collector would traverse those of a long reply repeatedly.
    PyObject_GC_UnTrack(<void *>texts)
    PyObject_GC_UnTrack(<void *>entry)
    return entry


def answered(list entries):
    """Turn pairs of id and packed entry into replies."""
    return [answer_of(number, body) for number, body in entries]


def answered_after(IdBlocks entries not None, known, Py_ssize_t count, list ids=None):
    """Return up to ``count`` entries after an id as replies, and append their ids to ``ids`` if that is given."""
    cdef list answer = [], numbers, bodies
    cdef Py_ssize_t at = max(0, entries.block_of(known)), start, place
    while at < len(entries._blocks) and len(answer) < count:
        node = entries._blocks[at]
        numbers, bodies = ids_of(node), values_of(node)
        start = count_below(numbers, known, True)
        for place in range(start, min(len(numbers), start + count - len(answer))):
            answer.append(answer_of(numbers[place], bodies[place]))
            if ids is not None:
                ids.append(numbers[place])
        at += 1
    return answer


def extent_after(IdBlocks entries not None, known, Py_ssize_t count):
    """Return how many entries follow an id, up to ``count``, and the size of their bodies."""
    cdef list bodies
    cdef Py_ssize_t at = max(0, entries.block_of(known)), found = 0, size = 0, start, place
    while at < len(entries._blocks) and found < count:
        node = entries._blocks[at]
        start, bodies = count_below(ids_of(node), known, True), values_of(node)
        for place in range(start, min(len(bodies), start + count - found)):
            size += PyBytes_GET_SIZE(bodies[place])
            found += 1
        at += 1
    return found, size
