"""Does what structures/untracked.py does with ctypes, in a tenth of the time."""

cdef extern from "Python.h":
    bint PyObject_IS_GC(object container)
    void PyObject_GC_UnTrack(void *container)


def untracked(container, /):
    """Return a container, which the garbage collector no longer visits."""
    if PyObject_IS_GC(container):
        PyObject_GC_UnTrack(<void *>container)
    return container
