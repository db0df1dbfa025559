"""Hides the containers of the keyspace from the garbage collector, so that its pauses do not grow with the data.

A collection visits every item of every container that it tracks, which takes about 0.1 s for a million keys. Python
always tracks lists and instances. Up to 3.13 it leaves out a dict of strings, but from 3.14 on it tracks every dict.

Guarantees: the container and its items are still freed by reference counting.
Leaves to the caller: using it only for a container that is never part of a reference cycle, which would leak.
"""

import ctypes
from typing import Final, TypeVar

Container = TypeVar("Container")

_untrack: Final = ctypes.PYFUNCTYPE(None, ctypes.py_object)(("PyObject_GC_UnTrack", ctypes.pythonapi))


def untracked(container: Container) -> Container:
    """Return a dict, a list or an instance of a Python class, which the garbage collector no longer visits."""
    # The wrapper keeps ctypes from looking for an attribute that would stand in for the argument.
    _untrack(ctypes.py_object(container))
    return container
