from cpython.object cimport PyObject
from libc.stdint cimport uint32_t

cdef extern from "Python.h":
    PyObject* list_item "PyList_GET_ITEM"(PyObject* items, Py_ssize_t at) noexcept nogil
    Py_ssize_t dict_size "PyDict_GET_SIZE"(PyObject* keys) noexcept

cdef uint32_t crc32_at(const char* key, Py_ssize_t size) noexcept nogil
