# cython: boundscheck=False, wraparound=False, cdivision=True, initializedcheck=False
"""Encodes change-feed events as the fields of a WatchResponse, without building a protobuf message for each.

Guarantees: the output is byte for byte that of protobuf.
Reference: protobuf.dev, "Encoding"; redan/kv/v1/kv.proto, KeyChange.
"""

from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_CheckExact, PyBytes_FromStringAndSize, PyBytes_GET_SIZE
from cpython.long cimport PyLong_CheckExact
from libc.stdint cimport uint8_t, uint64_t
from libc.string cimport memcpy

from replication.protobuf cimport put_varint, varint_bytes

cdef enum:
    # The field `changes` of a WatchResponse, the fields of a KeyChange, and the values of ChangeKind.
    CHANGES = 2
    INDEX = 1, PLACE, KIND, EVENT, KEY, TYPE, VALUE, PREVIOUS_TYPE, PREVIOUS_VALUE
    STORED = 1, REMOVED, FLUSHED, SWAPPED
    # The wire type of strings and messages; that of integers is 0.
    WITH_LENGTH = 2


cdef struct Out:
    # The output buffer; NULL during the first pass, which only computes the size.
    uint8_t *content
    Py_ssize_t size


cdef inline void _put_varint(Out *out, uint64_t number) noexcept:
    if out.content == NULL:
        out.size += varint_bytes(number)
    else:
        out.size = put_varint(out.content + out.size, number) - out.content


cdef inline void _put_number(Out *out, int field, uint64_t number) noexcept:
    if number:
        _put_varint(out, field << 3)
        _put_varint(out, number)


cdef inline void _put_text(Out *out, int field, bytes text) noexcept:
    _put_varint(out, field << 3 | WITH_LENGTH)
    _put_varint(out, PyBytes_GET_SIZE(text))
    if out.content != NULL:
        memcpy(out.content + out.size, PyBytes_AS_STRING(text), PyBytes_GET_SIZE(text))
    out.size += PyBytes_GET_SIZE(text)


cdef int _put_held(Out *out, int type_field, int value_field, object held) except -1:
    """Write the type of a key's value and, for a string, the value itself."""
    if PyBytes_CheckExact(held) or PyLong_CheckExact(held):
        _put_text(out, type_field, b"string")
        _put_text(out, value_field, <bytes>held if PyBytes_CheckExact(held) else str(held).encode())
    elif held is not None:
        _put_text(out, type_field, held.type_name)
    return 0


cdef int _put_fields(Out *out, tuple change, bint with_previous, uint64_t index_base) except -1:
    position, _, kind, name, key, now, before = change
    _put_number(out, INDEX, index_base + <uint64_t>(<tuple>position)[0])
    _put_number(out, PLACE, (<tuple>position)[1])
    if PyBytes_GET_SIZE(kind):
        _put_number(out, KIND, REMOVED if now is None else STORED)
    else:
        _put_number(out, KIND, FLUSHED if name == b"flushdb" else SWAPPED)
    _put_text(out, EVENT, name)
    if PyBytes_GET_SIZE(key):
        _put_text(out, KEY, key)
    _put_held(out, TYPE, VALUE, now)
    if with_previous:
        _put_held(out, PREVIOUS_TYPE, PREVIOUS_VALUE, before)
    return 0


cdef int _put_change(Out *out, tuple change, bint with_previous, uint64_t index_base) except -1:
    cdef Out fields = Out(NULL, 0)
    _put_fields(&fields, change, with_previous, index_base)
    _put_varint(out, CHANGES << 3 | WITH_LENGTH)
    _put_varint(out, fields.size)
    if out.content == NULL:
        out.size += fields.size
        return 0
    return _put_fields(out, change, with_previous, index_base)


def encoded(list changes, bint with_previous, uint64_t index_base, Py_ssize_t enough_bytes):
    """Encode changes until the output reaches ``enough_bytes``; return the bytes and the number of changes encoded."""
    cdef Out out = Out(NULL, 0)
    cdef Py_ssize_t at, count = 0
    for change in changes:
        _put_change(&out, <tuple>change, with_previous, index_base)
        count += 1
        if out.size >= enough_bytes:
            break
    made = PyBytes_FromStringAndSize(NULL, out.size)
    out = Out(<uint8_t *>PyBytes_AS_STRING(made), 0)
    for at in range(count):
        _put_change(&out, <tuple>changes[at], with_previous, index_base)
    return made, count
