# cython: boundscheck=False, wraparound=False, cdivision=True, initializedcheck=False
"""The fast path for opening and closing a collection. The Python calls that it saves are half of a short command's time.

It handles the keys that keyspace/database_compiled can change, and calls the functions of collections.py otherwise.

Guarantees: the same collections, errors and counters as those functions.
"""

from cpython.object cimport PyObject
from kvservice.keyspace.database_compiled cimport Found, changed_in_place, find, is_unobserved, opened_in_place

from kvservice.errors import WrongType
from kvservice import structures
from kvservice.state_machine.tables.cluster_settings import ClusterSettings

cdef object ExpiringHash = structures.ExpiringHash

cdef enum State:
    MISSING
    FOUND
    NEEDS_PYTHON

cdef object _read, _found, _opened, _closed


def take_general_paths(read, found, opened, closed):
    """Register the functions that handle every key."""
    global _read, _found, _opened, _closed
    _read, _found, _opened, _closed = read, found, opened, closed


cdef int lookup(object db, bytes key, PyObject **value) except -1:
    """Look a key up; return NEEDS_PYTHON for a speculation or an expired key."""
    cdef Found found
    if not find(db, key, &found):
        return NEEDS_PYTHON
    value[0] = found.value
    return MISSING if found.value == NULL else FOUND


cdef object changeable(object db, bytes key, object wanted):
    """Return the collection at a key if it has the wanted type and can change without Python; otherwise None."""
    cdef PyObject *value = NULL
    if lookup(db, key, &value) == FOUND and type(<object>value) is wanted and is_unobserved(db, key):
        return <object>value
    return None


cdef object thresholds_of(object ctx):
    """Mirror ``Context.thresholds``. The table is looked up each time, because a draft may replace it by a copy."""
    return (<dict?>ctx.tables._tables)[ClusterSettings].thresholds


def read(ctx, bytes key, wanted):
    """Return the collection at a key or None for a command that reads, and count the hit or miss. Raise WrongType."""
    cdef PyObject *value = NULL
    cdef int state = lookup(ctx.db, key, &value)
    if state == NEEDS_PYTHON:
        return _read(ctx, key, wanted)
    if state == MISSING:
        ctx.missed(key)
        return None
    if type(<object>value) is not wanted:
        return _read(ctx, key, wanted)
    ctx.hits += 1
    return <object>value


def found(ctx, bytes key, wanted):
    """Return the collection at a key or None, for a command that may write; not to be changed. Raise WrongType."""
    cdef PyObject *value = NULL
    cdef int state = lookup(ctx.db, key, &value)
    if state == NEEDS_PYTHON:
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
    cdef int state = lookup(db, key, &value)
    if state == NEEDS_PYTHON or not is_unobserved(db, key):
        return _opened(ctx, key, wanted)
    if state == MISSING:
        return wanted()
    if type(<object>value) is not wanted:
        raise WrongType
    opened_in_place(db, key)
    return <object>value


def closed(ctx, bytes key, value, cost_before, changes=1):
    """Finish the change of a collection from ``opened``."""
    cdef object db = ctx.db
    if type(value) is not ExpiringHash and len(value) and changeable(db, key, type(value)) is value:
        changed_in_place(db, key, value.cost - cost_before, changes)
    else:
        _closed(ctx, key, value, cost_before, changes)
