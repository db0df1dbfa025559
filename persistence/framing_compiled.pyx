# cython: boundscheck=False, wraparound=False, cdivision=True, initializedcheck=False
"""Collects queued appends into one frame, and encodes it. For the layout see persistence/record.

Guarantees: an append is never split across frames. A number that does not fit its field raises OverflowError.
"""

from cpython.bytes cimport PyBytes_FromStringAndSize
from libc.stdint cimport uint8_t, uint32_t, uint64_t

from google_crc32c import extend as _extend

from persistence import record as _record

cdef object extend = _extend
cdef list PADDING = _record.PADDING
cdef int KIND_ENTRY = _record.KIND_ENTRY
cdef Py_ssize_t FRAME_ALIGNMENT = _record.FRAME_ALIGNMENT


cdef inline char* put(char* at, uint64_t value, int size) noexcept:
    """Write ``size`` bytes of a number, little endian."""
    cdef int place
    for place in range(size):
        at[place] = <char>(value >> 8 * place)
    return at + size


def gather(batch, Py_ssize_t start, last_index, Py_ssize_t split_bytes):
    """Take appends from ``batch[start:]`` until they have ``split_bytes``."""
    cdef list parts = [], others = []
    cdef Py_ssize_t size = 0, count = 0, end = start, padding
    cdef uint8_t kind
    cdef uint32_t length
    cdef char[13] header
    while end < len(batch) and size < split_bytes:
        records, _ = batch[end]
        end += 1
        for record in records:
            kind, index, body = record.kind, record.index, record.body
            length = <object>len(body)
            put(put(put(header, kind, 1), index, 8), length, 4)
            parts.append(PyBytes_FromStringAndSize(header, sizeof(header)))
            parts.append(body)
            size += sizeof(header) + length
            count += 1
            if kind == KIND_ENTRY:
                last_index = index
            else:
                others.append(record)
    padding = (FRAME_ALIGNMENT - size % FRAME_ALIGNMENT) % FRAME_ALIGNMENT
    if padding:
        parts.append(PADDING[padding])
    return end, parts, size + padding, (count, last_index, others)


def encode_frame(key, parts, uint32_t previous_crc, uint64_t offset, uint64_t synced):
    """Return the header, the payload and the checksum of a frame at ``offset``."""
    cdef char[24] fields
    cdef bytes payload = b"".join(parts)
    cdef uint32_t length = <object>len(payload)
    marker, seed = key
    put(put(put(put(fields, length, 4), previous_crc, 4), offset, 8), synced, 8)
    crc = extend(extend(seed, PyBytes_FromStringAndSize(fields, sizeof(fields))), payload)
    put(put(put(put(put(fields, <uint32_t>marker, 4), length, 4), previous_crc, 4), <uint32_t>crc, 4), synced, 8)
    return PyBytes_FromStringAndSize(fields, sizeof(fields)), payload, crc
