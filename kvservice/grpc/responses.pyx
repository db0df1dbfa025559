# cython: boundscheck=False, wraparound=False, cdivision=True, initializedcheck=False
"""Writes responses in the wire format of protobuf. The generated classes take a microsecond for each nested message.

A message is given as a dict by field name, as a tuple of its first fields, or as the value of its first field alone. A
repeated field takes any iterable, a string also takes its UTF-8 bytes, and a field of the type Value takes a reply.
None leaves a field unset, unless it is a Value.

Guarantees: the bytes decode to the message that the generated classes would build. A value of a wrong type or out of
range raises TypeError or OverflowError.
Leaves to the caller: pausing during long replies (grpc/encoding).
Reference: protobuf.dev, "Encoding"; redan.kv.v1.Value.
"""

cimport cython
from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_GET_SIZE
from cpython.long cimport PyLong_AsLongLongAndOverflow
from cpython.ref cimport Py_XDECREF, PyObject
from libc.stdint cimport int64_t, uint8_t, uint64_t
from libc.string cimport memcpy, memmove

from replication.protobuf cimport put_varint, varint_bytes

from kvservice.grpc.convert import LEVELS_MAX, ReplyTooDeep, to_error
from kvservice.protocol.long_reply import ENCODED_LISTS
from kvservice.protocol.reply import ByProtocol, ErrorReply, MapReply, NullArray, PairsReply, SetReply, Status, Verbatim

cdef extern from "Python.h":
    PyObject* new_bytes "PyBytes_FromStringAndSize"(const char* text, Py_ssize_t size) except NULL
    int resize_bytes "_PyBytes_Resize"(PyObject** text, Py_ssize_t size) except -1

cdef enum:
    UNSIGNED, SIGNED, BOOLEAN, DOUBLE, TEXT, MESSAGE, VALUE

cdef enum:
    # The tags of a Value's fields, and of the first two of any message if they have a length.
    NULL_TAG = 0x08, STATUS_TAG = 0x12, BULK_TAG = 0x1A, INTEGER_TAG = 0x20, DOUBLE_TAG = 0x29, BOOLEAN_TAG = 0x30
    ARRAY_TAG = 0x3A, SET_TAG = 0x42, MAP_TAG = 0x4A, ERROR_TAG = 0x52, VERBATIM_TAG = 0x5A
    FIRST_TAG = 0x0A, SECOND_TAG = 0x12
    # A tag and a varint.
    HEAD_BYTES_MAX = 11

cdef int _LEVELS_MAX = LEVELS_MAX


cdef struct Out:
    # The bytes object that becomes the result, so that long strings are copied only once.
    PyObject* text
    uint8_t* start
    Py_ssize_t size
    Py_ssize_t room


cdef int _grow(Out* out, Py_ssize_t more) except -1:
    cdef Py_ssize_t room = max(2 * out.room, out.size + more + 256)
    if out.text == NULL:
        out.text = new_bytes(NULL, room)
    else:
        resize_bytes(&out.text, room)
    out.start, out.room = <uint8_t*>PyBytes_AS_STRING(<object>out.text), room
    return 0


cdef bytes _result(Out* out):
    if not out.size:
        return b""
    resize_bytes(&out.text, out.size)
    return <bytes>out.text


cdef int _put_number(Out* out, uint8_t tag, uint64_t number) except -1:
    """Append a varint, after a tag unless that is 0."""
    if out.size + HEAD_BYTES_MAX > out.room:
        _grow(out, HEAD_BYTES_MAX)
    out.start[out.size] = tag
    out.size = put_varint(out.start + out.size + (tag != 0), number) - out.start
    return 0


cdef int _put_double(Out* out, uint8_t tag, double number) except -1:
    cdef uint64_t bits
    cdef int at
    memcpy(&bits, &number, 8)
    if out.size + HEAD_BYTES_MAX > out.room:
        _grow(out, HEAD_BYTES_MAX)
    out.start[out.size] = tag
    for at in range(8):
        out.start[out.size + 1 + at] = <uint8_t>(bits >> 8 * at)
    out.size += 9
    return 0


cdef int _put_text(Out* out, uint8_t tag, text) except -1:
    """Append bytes, after their tag and length unless the tag is 0."""
    if not isinstance(text, bytes):
        raise TypeError(f"bytes were due, not {type(text).__name__}")
    cdef Py_ssize_t size = PyBytes_GET_SIZE(text)
    if tag:
        _put_number(out, tag, size)
    if out.size + size > out.room:
        _grow(out, size)
    if size:
        memcpy(out.start + out.size, PyBytes_AS_STRING(text), size)
        out.size += size
    return 0


cdef Py_ssize_t _open(Out* out, uint8_t tag) except -1:
    """Begin a field whose length is not known yet, and return where its content begins."""
    _put_number(out, tag, 0)
    return out.size


cdef int _close(Out* out, Py_ssize_t start) except -1:
    cdef Py_ssize_t size = out.size - start
    cdef Py_ssize_t more = varint_bytes(size) - 1
    if more:
        if out.size + more > out.room:
            _grow(out, more)
        memmove(out.start + start + more, out.start + start, size)
        out.size += more
    put_varint(out.start + start - 1, size)
    return 0


cdef int _put_value(Out* out, uint8_t tag, reply, int level) except -1:
    """Append a reply as a Value, which is nested ``level`` deep in its response."""
    cdef Py_ssize_t start, inner, entry
    cdef int64_t number
    cdef int overflow
    if level >= _LEVELS_MAX:
        raise ReplyTooDeep
    while type(reply) is ByProtocol:
        reply = reply.resp3
    start = _open(out, tag)
    if type(reply) is bytes:
        _put_text(out, BULK_TAG, reply)
    elif reply is None or type(reply) is NullArray:
        _put_number(out, NULL_TAG, 0)
    elif reply is True or reply is False:
        _put_number(out, BOOLEAN_TAG, reply is True)
    elif isinstance(reply, int):
        number = PyLong_AsLongLongAndOverflow(reply, &overflow)
        if overflow:
            _put_text(out, BULK_TAG, b"%d" % reply)
        else:
            _put_number(out, INTEGER_TAG, <uint64_t>number << 1 ^ <uint64_t>(number >> 63))
    elif isinstance(reply, dict) or type(reply) is MapReply:
        inner = _open(out, MAP_TAG)
        for key, value in reply.items() if isinstance(reply, dict) else reply.pairs():
            entry = _open(out, FIRST_TAG)
            _put_value(out, FIRST_TAG, key, level + 3)
            _put_value(out, SECOND_TAG, value, level + 3)
            _close(out, entry)
        _close(out, inner)
    elif type(reply) is list or (isinstance(reply, list) and not isinstance(reply, ENCODED_LISTS)):
        inner = _open(out, SET_TAG if type(reply) is SetReply else ARRAY_TAG)
        for element in reply.pairs() if type(reply) is PairsReply else reply:
            _put_value(out, FIRST_TAG, element, level + 2)
        _close(out, inner)
    elif isinstance(reply, Status):
        text = reply.text
        _put_text(out, STATUS_TAG, text if text.isascii() else text.decode("utf-8", "replace").encode())
    elif isinstance(reply, float):
        _put_double(out, DOUBLE_TAG, reply)
    elif isinstance(reply, ErrorReply):
        _put_text(out, ERROR_TAG, to_error(reply.cause).SerializeToString())
    elif isinstance(reply, Verbatim):
        inner = _open(out, VERBATIM_TAG)
        _put_text(out, FIRST_TAG, b"txt")
        _put_text(out, SECOND_TAG, reply.text)
        _close(out, inner)
    else:
        raise TypeError(f"{type(reply).__name__} cannot be converted to protobuf")
    return _close(out, start)


@cython.final
cdef class _Field:
    cdef uint8_t tag
    cdef int kind
    cdef bint is_repeated
    cdef bint keeps_default
    """Whether 0 and the empty string are written."""
    cdef Layout layout

    def __cinit__(self, field):
        assert field.number < 16, "a tag must fit into one byte"
        if field.message_type is None:
            self.kind = {
                field.TYPE_UINT32: UNSIGNED, field.TYPE_UINT64: UNSIGNED, field.TYPE_INT32: SIGNED,
                field.TYPE_INT64: SIGNED, field.TYPE_BOOL: BOOLEAN, field.TYPE_DOUBLE: DOUBLE, field.TYPE_BYTES: TEXT,
                field.TYPE_STRING: TEXT,
            }[field.type]
        elif field.message_type.full_name == "redan.kv.v1.Value":
            self.kind = VALUE
        else:
            self.kind, self.layout = MESSAGE, Layout(field.message_type)
        self.is_repeated = field.is_repeated
        self.keeps_default = field.is_repeated or field.has_presence
        assert not (self.is_repeated and self.kind == DOUBLE), "packed doubles are not written"
        self.tag = field.number << 3 | (2 if self.kind >= TEXT or self.is_repeated else self.kind == DOUBLE)

    cdef int put(self, Out* out, value) except -1:
        cdef Py_ssize_t start
        if not self.is_repeated:
            return 0 if value is None and self.kind != VALUE else self._put_one(out, self.tag, value)
        if self.kind >= TEXT:
            for element in value:
                self._put_one(out, self.tag, element)
            return 0
        start = _open(out, self.tag)
        for element in value:
            self._put_one(out, 0, element)
        return _close(out, start)

    cdef int _put_one(self, Out* out, uint8_t tag, value) except -1:
        cdef Py_ssize_t start
        cdef uint64_t number
        if self.kind == VALUE:
            return _put_value(out, tag, value, 1)
        if self.kind == MESSAGE:
            start = _open(out, tag)
            self.layout.put(out, value)
            return _close(out, start)
        if self.kind == DOUBLE:
            return _put_double(out, tag, value)
        if self.kind == TEXT:
            if self.keeps_default or value:
                _put_text(out, tag, (<str>value).encode() if type(value) is str else value)
            return 0
        if self.kind == BOOLEAN:
            number = bool(value)
        elif self.kind == SIGNED:
            number = <uint64_t><int64_t>value
        else:
            number = value
        return _put_number(out, tag, number) if number or self.keeps_default else 0


@cython.final
cdef class Layout:
    """The fields of one type of message."""

    cdef tuple _fields
    cdef dict _by_name

    def __cinit__(self, descriptor):
        self._by_name = {field.name: _Field(field) for field in descriptor.fields}
        self._fields = tuple(self._by_name.values())

    cdef int put(self, Out* out, message) except -1:
        cdef Py_ssize_t at
        if type(message) is dict:
            for name, value in (<dict>message).items():
                (<_Field>self._by_name[name]).put(out, value)
        elif type(message) is not tuple:
            (<_Field>self._fields[0]).put(out, message)
        elif len(<tuple>message) > len(self._fields):
            raise TypeError("there are more values than fields")
        else:
            for at in range(len(<tuple>message)):
                (<_Field>self._fields[at]).put(out, (<tuple>message)[at])
        return 0

    def encode(self, message, head=b""):
        """Return a message, after some fields that are encoded already. Raise ReplyTooDeep. Hot path."""
        cdef Out out = Out(NULL, NULL, 0, 0)
        try:
            _put_text(&out, 0, head)
            self.put(&out, message)
            return _result(&out)
        finally:
            Py_XDECREF(out.text)


def encode_value(uint8_t tag, reply, int level):
    """Return a reply as a Value field that is nested ``level`` deep in its response. Raise ReplyTooDeep."""
    cdef Out out = Out(NULL, NULL, 0, 0)
    try:
        _put_value(&out, tag, reply, level)
        return _result(&out)
    finally:
        Py_XDECREF(out.text)
