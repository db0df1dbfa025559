"""Gives compiled loops the bytes of a string value."""

from cpython.bytearray cimport PyByteArray_AS_STRING, PyByteArray_CheckExact
from libc.stdint cimport uint8_t


cdef inline const uint8_t* bytes_of(object text) except NULL:
    """Return the buffer of a bytes or bytearray object. A typed memoryview would add seconds of compile time."""
    if PyByteArray_CheckExact(text):
        return <const uint8_t*>PyByteArray_AS_STRING(text)
    return <bytes?>text
