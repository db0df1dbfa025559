"""Resumes a generator without the StopIteration that Python raises at its end, which is as dear as a command."""

from cpython.ref cimport Py_DECREF, PyObject

cdef extern from "Python.h":
    int PyIter_Send(object generator, object value, PyObject** result) except -1


def resume(generator, value):
    """Send a value to a generator, and return what it yields or returns."""
    cdef PyObject* result = NULL
    PyIter_Send(generator, value, &result)
    found = <object>result
    Py_DECREF(found)
    return found
