"""Hides the containers of the keyspace from the garbage collector, so that its pauses do not grow with the data.

A collection visits every item of every container that it tracks, which takes about 0.1 s for a million keys. Python
always tracks lists and instances. Up to 3.13 it leaves out a dict of strings, but from 3.14 on it tracks every dict.

Up to 3.13, a dict is tracked again when it is given an object of a class that the collector knows, even a hidden one.
So the class of a value in the keyspace is a compiled one or a ``Struct`` with ``gc=False``, and other dicts are hidden
again after such an insert.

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
