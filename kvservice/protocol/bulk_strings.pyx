# cython: boundscheck=False, wraparound=False, cdivision=True, initializedcheck=False
"""Compiled RESP for arrays of strings, ten times as fast as Python. Encoding dominates a long LRANGE or XRANGE.

Leaves to the caller: any other reply or input, which protocol/encoding and protocol/parser handle.
"""

from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_CheckExact, PyBytes_FromStringAndSize, PyBytes_GET_SIZE
from cpython.float cimport PyFloat_CheckExact
from cpython.list cimport PyList_CheckExact, PyList_GET_SIZE
from cpython.long cimport PyLong_AsLongAndOverflow, PyLong_CheckExact
from cpython.object cimport PyObject
from libc.string cimport memcpy

from kvservice.protocol.doubles cimport DOUBLE_BYTES_MAX, write_double

from kvservice.protocol import reply as kinds

cdef extern from "Python.h":
    PyObject *item_of "PyList_GET_ITEM"(object items, Py_ssize_t at)


cdef int DEPTH_MAX = 8
"""More deeply nested lists are left to the caller."""

cdef int DIGITS_MAX = 9
"""Of a length that is read, so that it cannot overflow."""

# reply_size.py explains HEAD_BYTES and SHARED_BYTES_MIN, and has the same values.
cdef enum:
    HEAD_BYTES = 12
    SCALAR_BYTES = 16
    SHARED_BYTES_MIN = 1024

cdef object OK = kinds.OK
cdef tuple PAIRED = (kinds.MapReply, kinds.PairsReply)
cdef tuple WITH_OWN_TEXT = (kinds.Coordinate, kinds.PrintedDouble)
cdef tuple WITH_TEXT = (kinds.Status, kinds.ErrorReply, kinds.Verbatim)


cdef inline int digits_of(Py_ssize_t number) noexcept:
    cdef int count = 1
    while number >= 10:
        number //= 10
        count += 1
    return count


cdef inline char *put_number(char *out, char mark, Py_ssize_t number) noexcept:
    """Write a type byte, a number and CRLF; return the end of the output."""
    cdef int digits = digits_of(number), digit
    out[0] = mark
    for digit in range(digits):
        out[digits - digit] = <char>(48 + number % 10)
        number //= 10
    memcpy(out + digits + 1, "\r\n", 2)
    return out + digits + 3


cdef inline long natural_of(object number) except? -1:
    """Return an integer as it is, or a negative one if it is too large."""
    cdef int overflow
    return PyLong_AsLongAndOverflow(number, &overflow)


cdef Py_ssize_t bytes_of(object items, Py_ssize_t null_size, int depth) except -2:
    """Return the encoded size of a list's elements, or -1 if ``put`` cannot write one of them."""
    cdef Py_ssize_t at, size, total = 0
    cdef PyObject *item
    for at in range(PyList_GET_SIZE(items)):
        item = item_of(items, at)
        if <object>item is None:
            total += null_size
        elif PyBytes_CheckExact(<object>item):
            size = PyBytes_GET_SIZE(<object>item)
            total += 1 + digits_of(size) + 2 + size + 2
        elif PyList_CheckExact(<object>item) and depth < DEPTH_MAX:
            size = bytes_of(<object>item, null_size, depth + 1)
            if size < 0:
                return -1
            total += 1 + digits_of(PyList_GET_SIZE(<object>item)) + 2 + size
        elif PyLong_CheckExact(<object>item) and natural_of(<object>item) >= 0:
            total += 1 + digits_of(natural_of(<object>item)) + 2
        else:
            return -1
    return total


cdef char *put(object items, char *out, bytes null) except NULL:
    """Write strings, nulls, integers that are not negative, and nested lists; return the end of the output."""
    cdef Py_ssize_t at, size
    cdef PyObject *item
    for at in range(PyList_GET_SIZE(items)):
        item = item_of(items, at)
        if <object>item is None:
            memcpy(out, PyBytes_AS_STRING(null), PyBytes_GET_SIZE(null))
            out += PyBytes_GET_SIZE(null)
        elif PyBytes_CheckExact(<object>item):
            size = PyBytes_GET_SIZE(<object>item)
            out = put_number(out, c"$", size)
            memcpy(out, PyBytes_AS_STRING(<object>item), size)
            memcpy(out + size, "\r\n", 2)
            out += size + 2
        elif PyLong_CheckExact(<object>item):
            out = put_number(out, c":", natural_of(<object>item))
        else:
            out = put(<object>item, put_number(out, c"*", PyList_GET_SIZE(<object>item)), null)
    return out


cdef Py_ssize_t size_of(object reply, set seen) except -1:
    cdef Py_ssize_t at, total
    if isinstance(reply, bytes):
        total = PyBytes_GET_SIZE(reply)
        if seen is not None and total >= SHARED_BYTES_MIN:
            if <size_t><PyObject*>reply in seen:
                return HEAD_BYTES
            seen.add(<size_t><PyObject*>reply)
        return HEAD_BYTES + total
    if isinstance(reply, list):
        total = HEAD_BYTES
        if not PyList_CheckExact(reply) and type(reply) in PAIRED:
            total += HEAD_BYTES * PyList_GET_SIZE(reply)
        for at in range(PyList_GET_SIZE(reply)):
            total += size_of(<object>item_of(reply, at), seen)
        return total
    if reply is OK:
        return 2 * 2 + 64
    if reply is None or isinstance(reply, (int, float)):
        return SCALAR_BYTES
    if isinstance(reply, dict):
        total = HEAD_BYTES
        for key, value in reply.items():
            total += HEAD_BYTES + size_of(key, seen) + size_of(value, seen)
        return total
    return 2 * len(reply.text) + 64 if isinstance(reply, WITH_TEXT) else SCALAR_BYTES


def measured(reply, set seen=None):
    """Estimate the size of a reply. With ``seen``, a long string that appears repeatedly is counted once."""
    return size_of(reply, seen)


def encoded(texts, bytes null):
    """Encode strings, integers and nested arrays, writing ``null`` for None. Return None to leave them to the caller."""
    cdef Py_ssize_t size = bytes_of(texts, PyBytes_GET_SIZE(null), 0)
    if size < 0:
        return None
    result = PyBytes_FromStringAndSize(NULL, size)
    put(texts, PyBytes_AS_STRING(result), null)
    return result


def format_double(value):
    """Print a double as Redis does (protocol/doubles.pxd), unless it brings its own text."""
    cdef char[DOUBLE_BYTES_MAX] text
    if not PyFloat_CheckExact(value) and isinstance(value, WITH_OWN_TEXT):
        return value.text
    return text[: write_double(text, value)]


def encoded_commands(list commands not None):
    """Encode commands. Return None unless each is a list of strings."""
    for args in commands:
        if not PyList_CheckExact(args):
            return None
        for argument in <list>args:
            if not PyBytes_CheckExact(argument):
                return None
    return encoded(commands, b"")


cdef inline const char *read_header(const char *at, const char *end, char mark, Py_ssize_t *number) noexcept:
    """Read a type byte, a number without sign or leading zero, and CRLF. Return what follows them, or NULL."""
    cdef const char *first = at + 1
    if end - at < 4 or at[0] != mark:
        return NULL
    number[0] = 0
    at = first
    while at < end and at - first < DIGITS_MAX and c"0" <= at[0] <= c"9":
        number[0] = 10 * number[0] + (at[0] - c"0")
        at += 1
    if at == first or (first[0] == c"0" and at - first > 1) or end - at < 2 or at[0] != c"\r" or at[1] != c"\n":
        return NULL
    return at + 2


cdef const char *end_of_command(const char *at, const char *end) noexcept:
    """Return where a command in canonical form ends; NULL if it is incomplete, or anything else."""
    cdef Py_ssize_t count = 0, size = 0, _position
    at = read_header(at, end, c"*", &count)
    if at == NULL or not count:
        return NULL
    for _position in range(count):
        at = read_header(at, end, c"$", &size)
        if at == NULL or end - at < size + 2 or at[size] != c"\r" or at[size + 1] != c"\n":
            return NULL
        at += size + 2
    return at


cdef list arguments_at(const char *at, const char *end):
    """Return the arguments of a command that ``end_of_command`` has accepted."""
    cdef Py_ssize_t count = 0, size = 0, _position
    cdef list args = []
    at = read_header(at, end, c"*", &count)
    for _position in range(count):
        at = read_header(at, end, c"$", &size)
        args.append(PyBytes_FromStringAndSize(at, size))
        at += size + 2
    return args


def one_command(chunk):
    """Return the arguments of a chunk that is exactly one command in canonical form, and None for anything else."""
    if not PyBytes_CheckExact(chunk):
        return None
    cdef const char *first = PyBytes_AS_STRING(chunk)
    cdef const char *end = first + PyBytes_GET_SIZE(chunk)
    return arguments_at(first, end) if end_of_command(first, end) == end else None


def leading_commands(bytes content not None, Py_ssize_t start, Py_ssize_t stop):
    """Return the whole commands in canonical form with which ``content[start:stop]`` begins, and where they end."""
    if not 0 <= start <= min(stop, len(content)):
        raise IndexError(start)
    cdef const char *first = PyBytes_AS_STRING(content)
    cdef const char *at = first + start
    cdef const char *end = first + min(stop, len(content))
    cdef const char *after = end_of_command(at, end)
    cdef list commands = []
    while after != NULL:
        commands.append(arguments_at(at, end))
        at = after
        after = end_of_command(at, end)
    return commands, at - first


cdef bint are_native(object items, int depth) noexcept:
    cdef Py_ssize_t at
    for at in range(PyList_GET_SIZE(items)):
        item = <object>item_of(items, at)
        if PyList_CheckExact(item):
            if depth >= DEPTH_MAX or not are_native(item, depth + 1):
                return False
        elif not (
            PyBytes_CheckExact(item) or PyLong_CheckExact(item) or PyFloat_CheckExact(item)
            or item is None or item is True or item is False
        ):
            return False
    return True


def is_native(replies):
    """Return True only if replies, with the arrays nested in them, consist of types that MessagePack has too."""
    return isinstance(replies, list) and are_native(replies, 0)
