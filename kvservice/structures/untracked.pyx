"""Hides the containers of the keyspace from the garbage collector, so that its pauses do not grow with the data.

A collection visits every item of every container that it tracks, which takes about 0.1 s for a million keys. Python
tracks every list, dict and instance from its creation, a copy too. One that is hidden stays so, whatever it is given.

Guarantees: the container and its items are still freed by reference counting.
Leaves to the caller: using it only for a container that is never part of a reference cycle, which would leak.
"""

cdef extern from "Python.h":
    bint PyObject_IS_GC(object container)
    void PyObject_GC_UnTrack(void *container)


def untracked(container, /):
    """Return a container, which the garbage collector no longer visits."""
    if PyObject_IS_GC(container):
        PyObject_GC_UnTrack(<void *>container)
    return container
