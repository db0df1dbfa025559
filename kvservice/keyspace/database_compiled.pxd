"""What compiled commands and loops share of a database: slots, stored forms, and the usual change of one key."""

from cpython.bytearray cimport PyByteArray_AS_STRING, PyByteArray_CheckExact, PyByteArray_GET_SIZE
from cpython.bytes cimport PyBytes_CheckExact, PyBytes_GET_SIZE
from cpython.long cimport PyLong_CheckExact
from cpython.object cimport PyObject
from libc.stdint cimport uint8_t, uint32_t


cdef struct Found:
    unsigned slot
    PyObject* value  # borrowed from the slot's dict; NULL if the key is not there
    PyObject* deadline  # NULL if it has none


cdef unsigned slot_at(const char* key, Py_ssize_t size) noexcept nogil
cdef uint32_t crc32_at(const char* key, Py_ssize_t size) noexcept nogil
cdef bint spells_integer(const char* text, Py_ssize_t size, long long* value) noexcept nogil
cdef bint has_prefix(tuple prefixes, const char* key, Py_ssize_t size) noexcept
cdef bint is_of_interest(object interest, bytes key) except -1
cdef bint find(object db, bytes key, Found* found) except -1
cdef bint is_unheard(object db, bytes key) except -1
cdef int store(object db, const Found* found, bytes key, object value) except -1
cdef int set_expiry(object db, const Found* found, bytes key, long long deadline_ms) except -1
cdef int unschedule(object index, bytes key, long long deadline_ms) except -1


cdef inline Py_ssize_t string_cost(PyObject* value) noexcept:
    """Do what keyspace/values.cost_of does for strings; -1 for other kinds."""
    if PyBytes_CheckExact(<object>value):
        return (PyBytes_GET_SIZE(<object>value) + 48) & -16
    if PyLong_CheckExact(<object>value):
        return 32
    if PyByteArray_CheckExact(<object>value):
        return 64 + ((PyByteArray_GET_SIZE(<object>value) + 16) & -16)
    return -1


cdef inline const uint8_t* bytes_of(object text) except NULL:
    """Return where the bytes of a bytes or a bytearray lie. A typed memoryview takes seconds more to compile."""
    if PyByteArray_CheckExact(text):
        return <const uint8_t*>PyByteArray_AS_STRING(text)
    return <bytes?>text
