# cython: boundscheck=False, wraparound=False, cdivision=True, initializedcheck=False
"""Counts the parts of a request before it is decoded, because two bytes on the wire can become a hundred in memory.

Neither protobuf nor msgspec can stop decoding at a number of elements.

Every field of a message counts, also one that is unknown or set twice: the decoder allocates memory for those too. Each
byte of a packed list counts as an element.

Guarantees: counting allocates nothing. No count is below the number of values that the decoder creates.
Reference: protobuf.dev, "Encoding".
"""

from cpython.bytearray cimport PyByteArray_AS_STRING
from cpython.bytes cimport PyBytes_AS_STRING
from libc.stdint cimport uint8_t, uint64_t

cdef enum:
    VARINT = 0, FIXED_64, WITH_LENGTH, GROUP_START, GROUP_END, FIXED_32


cdef struct Scan:
    const uint8_t *at
    Py_ssize_t count
    Py_ssize_t count_max


cdef inline uint64_t _varint(Scan *scan, const uint8_t *end) except? 0xFFFFFFFFFFFFFFFF:
    cdef uint64_t number = 0
    cdef int shift = 0
    while scan.at < end and shift < 64:
        number |= <uint64_t>(scan.at[0] & 127) << shift
        scan.at += 1
        if scan.at[-1] < 128:
            return number
        shift += 7
    raise ValueError("malformed number")


cdef Py_ssize_t _content_size(Scan *scan, const uint8_t *end, int kind, Py_ssize_t *groups) except -1:
    """Read on after a tag to the field's content, and return its size. A varint is skipped."""
    cdef uint64_t size = 0
    if kind == WITH_LENGTH:
        size = _varint(scan, end)
    elif kind == VARINT:
        _varint(scan, end)
    elif kind == FIXED_64 or kind == FIXED_32:
        size = 8 if kind == FIXED_64 else 4
    elif kind == GROUP_START:
        groups[0] += 1
    elif kind == GROUP_END and groups[0]:
        groups[0] -= 1
    else:
        raise ValueError("unknown wire type")
    if size > <uint64_t>(end - scan.at):
        raise ValueError("truncated field")
    return size


cdef uint64_t _count(Scan *scan, const uint8_t *end, dict layout) except? 0xFFFFFFFFFFFFFFFF:
    cdef uint64_t tag = 0, size
    cdef Py_ssize_t groups = 0
    cdef const uint8_t *field_end
    cdef int kind
    while scan.at < end and scan.count <= scan.count_max:
        tag = _varint(scan, end)
        kind = tag & 7
        scan.count += 1
        size = _content_size(scan, end, kind, &groups)
        field_end = scan.at + size
        if kind == WITH_LENGTH and not groups and len(layout) and (tag >> 3) in layout:
            inner = layout[tag >> 3]
            if inner is None:
                scan.count += size
            else:
                _count(scan, field_end, <dict>inner)
        scan.at = field_end
    return tag >> 3


def layout_of(message):
    """Return the layout of a type of message that does not contain itself."""
    layout = {}
    for field in message.fields:
        if field.message_type is not None:
            layout[field.number] = layout_of(field.message_type)
        elif field.is_repeated and field.type not in (field.TYPE_BYTES, field.TYPE_STRING):
            layout[field.number] = None
    return layout


def count_fields(bytes message not None, dict layout not None, Py_ssize_t count_max):
    """Return the number of fields, and the field number of the last outer one that was counted. Raise ValueError."""
    cdef Scan scan = Scan(<const uint8_t *>PyBytes_AS_STRING(message), 0, count_max)
    number = _count(&scan, scan.at + len(message), layout)
    return scan.count, number


def strings_in(bytes message not None, uint64_t number):
    """Return the values of one repeated field of strings or messages. Raise ValueError."""
    cdef Scan scan = Scan(<const uint8_t *>PyBytes_AS_STRING(message), 0, 0)
    cdef const uint8_t *end = scan.at + len(message)
    cdef Py_ssize_t groups = 0
    cdef uint64_t tag, size
    cdef list found = []
    while scan.at < end:
        tag = _varint(&scan, end)
        size = _content_size(&scan, end, tag & 7, &groups)
        if tag == number << 3 | WITH_LENGTH and not groups:
            found.append((<const char *>scan.at)[:size])
        scan.at += size
    return found


def count_json_values(bytearray text not None):
    """Return one more than the number of commas outside strings."""
    cdef const char *content = PyByteArray_AS_STRING(text)
    cdef Py_ssize_t at = 0, size = len(text), count = 1
    cdef bint is_in_string = False
    while at < size:
        if content[at] == c'"':
            is_in_string = not is_in_string
        elif content[at] == c"\\":
            at += 1
        elif content[at] == c"," and not is_in_string:
            count += 1
        at += 1
    return count
