# cython: boundscheck=False, wraparound=False, cdivision=True, initializedcheck=False
"""Noting the changes of keys, for which every write of every client pays while anybody watches.

The twin is ``RecorderInPython`` in history.py.

Guarantees: the same changes, places and accounts as the twin.
"""

from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_CheckExact, PyBytes_GET_SIZE
from cpython.long cimport PyLong_CheckExact
from cpython.object cimport PyObject, PyTypeObject
from cpython.ref cimport Py_INCREF
from cpython.tuple cimport PyTuple_GET_ITEM, PyTuple_SET_ITEM
from kvservice.keyspace.database_compiled cimport slot_at

cdef extern from "Python.h":
    object PyType_GenericAlloc(PyTypeObject *kind, Py_ssize_t size)
    void PyObject_GC_UnTrack(void *container)

cdef enum Field:
    # Of a ``Change``.
    POSITION, DB, KIND, NAME, KEY, NOW, BEFORE, FIELDS

cdef object _change_type, _seen
cdef Py_ssize_t _text_bytes_max, _change_bytes, _spare_min


def take_terms(change_type, seen, text_bytes_max, change_bytes, spare_min):
    """Learn what history.py defines."""
    global _change_type, _seen, _text_bytes_max, _change_bytes, _spare_min
    assert change_type._fields == ("position", "db", "kind", "name", "key", "now", "before")
    _change_type, _seen = change_type, seen
    _text_bytes_max, _change_bytes, _spare_min = text_bytes_max, change_bytes, spare_min


cdef object _seen_at(object db, bytes key):
    """Return what is kept of the value at a key."""
    value = (<dict>(<list>db.values)[slot_at(PyBytes_AS_STRING(key), PyBytes_GET_SIZE(key))]).get(key)
    if value is None or PyLong_CheckExact(value):
        return value
    return value if PyBytes_CheckExact(value) and PyBytes_GET_SIZE(value) <= _text_bytes_max else _seen(value)


cdef inline void _put(object change, Field field, object value) noexcept:
    Py_INCREF(value)
    PyTuple_SET_ITEM(change, field, value)


cdef Py_ssize_t _cost_of(object change) noexcept:
    cdef Py_ssize_t field, cost = _change_bytes
    cdef PyObject *text
    for field in range(<Py_ssize_t>KEY, <Py_ssize_t>FIELDS):
        text = PyTuple_GET_ITEM(change, field)
        if PyBytes_CheckExact(<object>text):
            cost += PyBytes_GET_SIZE(<object>text)
    return cost


cdef class Recorder:
    """The changes of one machine, as they are noted."""

    cdef object _context
    cdef public Py_ssize_t bytes_max, bytes_used, _place, _start
    cdef public object first, _index, on_change
    cdef public list _changes
    cdef public dict _before

    def __init__(self, context):
        self._context = context

    cdef dict _held_before(self, object db):
        index = self._context.index
        if index is not self._index and index != self._index:
            self._index, self._place = index, 0
            self._before = {}
        held = self._before.get(db.index)
        if held is None:
            held = self._before[db.index] = {}
        return <dict>held

    def look(self, db, bytes key):
        """See what a key holds that an entry is about to change; what has changed in place is no string."""
        cdef dict held = self._held_before(db)
        if key not in held:
            held[key] = _seen_at(db, key)

    def add(self, db, bytes kind, name, bytes key):
        """Note an event of an entry, behind the change."""
        cdef dict held = self._held_before(db)
        if PyBytes_GET_SIZE(kind):
            now = _seen_at(db, key)
            before = held.get(key, now)
            held[key] = now
        else:
            now = before = None
            self._before = {}
        position = (self._index, self._place)
        change = PyType_GenericAlloc(<PyTypeObject *>_change_type, FIELDS)
        # A change is in no cycle, so the collector need not walk over the history.
        PyObject_GC_UnTrack(<void *>position)
        PyObject_GC_UnTrack(<void *>change)
        _put(change, POSITION, position)
        _put(change, DB, db.index)
        _put(change, KIND, kind)
        _put(change, NAME, name)
        _put(change, KEY, key)
        _put(change, NOW, now)
        _put(change, BEFORE, before)
        self._place += 1
        self._changes.append(change)
        self.bytes_used += _cost_of(change)
        if self.bytes_used > self.bytes_max:
            self._shorten()
        if self.on_change is not None:
            on_change, self.on_change = self.on_change, None
            on_change()

    cdef int _shorten(self) except -1:
        """Drop the oldest changes."""
        cdef list changes = self._changes
        while self.bytes_used > self.bytes_max and self._start < len(changes):
            dropped, changes[self._start] = changes[self._start], None
            self.bytes_used -= _cost_of(dropped)
            index, place = <tuple>PyTuple_GET_ITEM(dropped, POSITION)
            self.first = (index, place + 1)
            self._start += 1
        if self._start > max(_spare_min, len(changes) // 2):
            del changes[: self._start]
            self._start = 0
        return 0
