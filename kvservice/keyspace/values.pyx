"""Values of the keyspace, and what they cost in memory.

A string has no wrapper object. Its Python type is its encoding: ``int`` is Redis's int, ``bytes`` is embstr or raw by
length, ``bytearray`` is raw: a string that was changed in place (APPEND, SETRANGE, SETBIT), which stays raw. A
``PagedString`` stands for a long ``bytearray``, and is counted like one.

Guarantees: the costs follow the table's layout and the allocators, so that their sums agree with the process's growth.
A collection costs what its ``cost`` says, which leaves out the table's reference to it.
Leaves to the caller: never storing a ``bytes`` that spells a canonical 64-bit integer where Redis would store an int.
"""

from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_Check, PyBytes_FromStringAndSize, PyBytes_GET_SIZE
from cpython.long cimport PyLong_AsLongLongAndOverflow
from libc.stdint cimport uint64_t

from kvservice.protocol.integers cimport digits_before, spells_integer
from kvservice.structures.packed cimport cost_if_packed

from kvservice.keyspace.paged_string import PagedString
from kvservice.structures import COLLECTIONS, Collection, Document

# values.pyi explains these.
StringValue = bytes | bytearray | int | PagedString
Value = StringValue | Collection | Document
STRING_TYPES = (bytes, int, bytearray, PagedString)
FREED_IN_PARTS = COLLECTIONS | {PagedString}
STRING_BYTES_MAX = 512 * 1024 * 1024
INT64_MIN = -(1 << 63)
INT64_MAX = (1 << 63) - 1
INT_TEXT_BYTES_MAX = 20
EXPIRY_BYTES = 9


cdef Py_ssize_t short_cost(Py_ssize_t size) noexcept:
    """Return the cost of bytes in a bucket, which has an eighth to spare."""
    return size + size // 8


cpdef Py_ssize_t object_cost(Py_ssize_t size) noexcept:
    """Return what CPython allocates for a ``bytes`` of a length."""
    return (size + 48) & -16


cpdef Py_ssize_t key_cost(bytes key) except -1:
    """Return the memory of a key in the table, with the header of its record and its share of the cells."""
    return 10 + (short_cost(len(key)) if len(key) <= SHORT_KEY_BYTES_MAX else 22 + object_cost(len(key)))


cpdef Py_ssize_t cost_of(value) except? -1:
    """Return the memory of a value that is stored in the table."""
    cdef Py_ssize_t size
    if type(value) is bytes:
        size = PyBytes_GET_SIZE(value)
        return short_cost(size) if size <= SHORT_VALUE_BYTES_MAX else object_cost(size) + short_cost(sizeof(void*))
    if type(value) is int:
        return INTEGER_BYTES
    if type(value) is bytearray:
        return 64 + object_cost(len(<bytearray>value))
    cdef Py_ssize_t cost = cost_if_packed(value)
    return cost if cost >= 0 else value.cost


cpdef compact(text):
    """Return a client's string as it is stored: as an int if it is a canonical 64-bit integer."""
    cdef long long number = 0
    digits = text if PyBytes_Check(text) else bytes(memoryview(text))
    if spells_integer(PyBytes_AS_STRING(digits), PyBytes_GET_SIZE(digits), &number):
        return number
    return text


cpdef text_of(value):
    """Return the bytes of a string, as GET answers them."""
    cdef char[24] text
    cdef char* first
    cdef long long number
    cdef int overflow = 0
    if type(value) is bytes:
        return value
    if type(value) is not int:
        return bytes(value)
    number = PyLong_AsLongLongAndOverflow(value, &overflow)
    if overflow or number < 0:
        return b"%d" % value
    first = digits_before(text + 24, <uint64_t>number)
    return PyBytes_FromStringAndSize(first, text + 24 - first)
