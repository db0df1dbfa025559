# cython: boundscheck=False, wraparound=False, cdivision=True, initializedcheck=False
"""The usual way to a collection and back, without Python's calls in between: half of what a short command takes.

keyspace/database_compiled says which cases are usual. All else is left to the twin, collections.py.

Guarantees: the same collections, errors and accounts as the twin.
"""

from cpython.object cimport PyObject
from kvservice.keyspace.database_compiled cimport Found, changed_in_place, find, is_unobserved

from kvservice.errors import WrongType

cdef enum State:
    MISSING
    FOUND
    UNUSUAL

cdef object _read, _found, _opened, _closed


def take_fallbacks(read, found, opened, closed):
    """Learn which functions do what is unusual."""
    global _read, _found, _opened, _closed
    _read, _found, _opened, _closed = read, found, opened, closed


cdef int look(object db, bytes key, PyObject **value) except -1:
    """Look for what is stored at a key; UNUSUAL leaves that to the twin."""
    cdef Found found
    if not find(db, key, &found):
        return UNUSUAL
    value[0] = found.value
    return MISSING if found.value == NULL else FOUND


cdef object changeable(object db, bytes key, object wanted):
    """Return the collection at a key if it is of the wanted type and its change is a usual case; else None."""
    cdef PyObject *value = NULL
    if look(db, key, &value) == FOUND and type(<object>value) is wanted and is_unobserved(db, key):
        return <object>value
    return None


def read(ctx, bytes key, wanted):
    """Return the collection at a key or None for a command that reads, and count the hit or miss. Raise WrongType."""
    cdef PyObject *value = NULL
    cdef int state = look(ctx.db, key, &value)
    if state == UNUSUAL:
        return _read(ctx, key, wanted)
    if state == MISSING:
        ctx.missed(key)
        return None
    ctx.hits += 1
    if type(<object>value) is not wanted:
        raise WrongType
    return <object>value


def found(ctx, bytes key, wanted):
    """Return the collection at a key or None, for a command that may write; not to be changed. Raise WrongType."""
    cdef PyObject *value = NULL
    cdef int state = look(ctx.db, key, &value)
    if state == UNUSUAL:
        return _found(ctx, key, wanted)
    if state == MISSING:
        return None
    if type(<object>value) is not wanted:
        raise WrongType
    return <object>value


def opened(ctx, bytes key, wanted):
    """Return the collection at a key to be changed, or a new one that is not stored yet. Raise WrongType."""
    cdef PyObject *value = NULL
    cdef object db = ctx.db
    cdef int state = look(db, key, &value)
    if state == UNUSUAL or not is_unobserved(db, key):
        return _opened(ctx, key, wanted)
    if state == MISSING:
        return wanted()
    if type(<object>value) is not wanted:
        raise WrongType
    return <object>value


def closed(ctx, bytes key, value, cost_before, changes=1):
    """Account for a collection of ``opened`` that has changed."""
    cdef object db = ctx.db
    if len(value) and changeable(db, key, type(value)) is value:
        changed_in_place(db, key, value.cost - cost_before, changes)
    else:
        _closed(ctx, key, value, cost_before, changes)
