# cython: boundscheck=False, wraparound=False, cdivision=True, initializedcheck=False
"""Noting the changes of keys, for which every write of every client pays while anybody watches.

Changes stand in a ring of structs. A ``Change`` is made only for who reads one. The twin is ``RecorderInPython`` in
history.py.

Guarantees: the same changes, places and accounts as the twin.
"""

from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_CheckExact, PyBytes_GET_SIZE
from cpython.long cimport PyLong_CheckExact
from cpython.mem cimport PyMem_Free, PyMem_Malloc
from cpython.object cimport PyObject
from cpython.ref cimport Py_DECREF, Py_INCREF
from libc.string cimport memcmp
from kvservice.keyspace.database_compiled cimport slot_at

cdef extern from *:
    void prefetch "__builtin_prefetch"(const void *place) noexcept nogil

cdef enum:
    # The objects of a change.
    KIND, NAME, KEY, NOW, BEFORE, OBJECTS

cdef enum:
    # The objects of a change are asked for so many changes before it is dropped: they have left the cache by then.
    AHEAD = 8
    ROOM_MIN = 1024

cdef struct Noted:
    long long index
    Py_ssize_t cost
    int place, db
    PyObject *objects[<int>OBJECTS]

cdef object _change_type, _seen
cdef Py_ssize_t _text_bytes_max, _change_bytes


def take_terms(change_type, seen, text_bytes_max, change_bytes):
    """Learn what history.py defines."""
    global _change_type, _seen, _text_bytes_max, _change_bytes
    _change_type, _seen, _text_bytes_max, _change_bytes = change_type, seen, text_bytes_max, change_bytes


cdef inline object _kept(object value):
    """Return what is kept of a value."""
    if value is None or PyLong_CheckExact(value):
        return value
    return value if PyBytes_CheckExact(value) and PyBytes_GET_SIZE(value) <= _text_bytes_max else _seen(value)


cdef object _kept_at(object db, bytes key):
    return _kept((<dict>(<list>db.values)[slot_at(PyBytes_AS_STRING(key), PyBytes_GET_SIZE(key))]).get(key))


cdef inline Py_ssize_t _put(Noted *noted, int field, object value) noexcept:
    """Keep an object; return how long it is, if it is a text."""
    Py_INCREF(value)
    noted.objects[field] = <PyObject *>value
    return PyBytes_GET_SIZE(value) if PyBytes_CheckExact(value) else 0


cdef inline bint _is_below(object one, object other) noexcept:
    cdef Py_ssize_t size = PyBytes_GET_SIZE(one), other_size = PyBytes_GET_SIZE(other)
    cdef int order = memcmp(PyBytes_AS_STRING(one), PyBytes_AS_STRING(other), min(size, other_size))
    return order < 0 or (order == 0 and size < other_size)


cdef bint _concerns(const Noted *noted, list scopes) except -1:
    cdef object key = <object>noted.objects[<int>KEY]
    for scope in scopes:
        database, first, end = <tuple>scope
        if noted.db == <int>database and (
            not PyBytes_GET_SIZE(<object>noted.objects[<int>KIND])
            or (not _is_below(key, first) and (end is None or _is_below(key, end)))
        ):
            return True
    return False


cdef class Recorder:
    """The changes of one machine, as they are noted."""

    cdef object _context
    cdef Noted *_ring
    cdef Py_ssize_t _room, _start, _count  # ``_room`` is a power of two
    cdef long long _first_index, _first_place
    cdef public Py_ssize_t bytes_max, bytes_used, _place
    cdef public long long _index
    cdef public object on_change
    cdef public dict _before

    def __init__(self, context):
        self._context = context

    def __dealloc__(self):
        self._free()

    def __len__(self):
        return self._count

    @property
    def first(self):
        """From here on nothing is missing."""
        return self._first_index, self._first_place

    @first.setter
    def first(self, position):
        self._first_index, self._first_place = position

    cdef inline Noted *_at(self, Py_ssize_t number) noexcept:
        return &self._ring[(self._start + number) & (self._room - 1)]

    # -- noting

    cdef int _follow_entry(self) except -1:
        cdef long long index = self._context.index
        if index != self._index:
            self._index, self._place = index, 0
            self._before = {}
        return 0

    cdef dict _held_before(self, object db):
        self._follow_entry()
        held = self._before.get(db.index)
        if held is None:
            held = self._before[db.index] = {}
        return <dict>held

    def look(self, db, bytes key):
        """See what a key holds that an entry is about to change; what has changed in place is no string."""
        cdef dict held = self._held_before(db)
        if key not in held:
            held[key] = _kept_at(db, key)

    def add(self, db, bytes kind, name, bytes key):
        """Note an event of an entry, behind the change."""
        cdef dict held = self._held_before(db)
        if PyBytes_GET_SIZE(kind):
            now = _kept_at(db, key)
            before = held.get(key, now)
            held[key] = now
        else:
            now = before = None
            self._before = {}
        self._append(db.index, kind, name, key, now, before)

    def add_set(self, db_index, bytes key, value, old):
        """Do what ``look`` and ``add`` do for a SET, whose caller has both values at hand."""
        self._follow_entry()
        now, before = _kept(value), _kept(old)
        held = self._before.get(db_index) if self._before else None
        if held is not None and key in <dict>held:
            before, held[key] = held[key], now
        self._append(db_index, b"$", b"set", key, now, before)

    cdef int _append(self, int db, object kind, object name, object key, object now, object before) except -1:
        if self._count == self._room:
            self._grow()
        cdef Noted *noted = self._at(self._count)
        noted.index, noted.place, noted.db = self._index, self._place, db
        _put(noted, KIND, kind)
        _put(noted, NAME, name)
        noted.cost = _change_bytes + _put(noted, KEY, key) + _put(noted, NOW, now) + _put(noted, BEFORE, before)
        self._place += 1
        self._count += 1
        self.bytes_used += noted.cost
        while self.bytes_used > self.bytes_max and self._count:
            self._drop_oldest()
        if self.on_change is not None:
            on_change, self.on_change = self.on_change, None
            on_change()
        return 0

    cdef int _grow(self) except -1:
        cdef Py_ssize_t number, room = max(<Py_ssize_t>ROOM_MIN, 2 * self._room)
        cdef Noted *ring = <Noted *>PyMem_Malloc(room * sizeof(Noted))
        if ring == NULL:
            raise MemoryError
        for number in range(self._count):
            ring[number] = self._at(number)[0]
        PyMem_Free(self._ring)
        self._ring, self._room, self._start = ring, room, 0
        return 0

    cdef void _drop_oldest(self) noexcept:
        cdef Noted *noted = self._at(0)
        cdef int field
        if self._count > AHEAD:
            for field in range(<int>KEY, <int>OBJECTS):
                prefetch(self._at(AHEAD).objects[field])
        self.bytes_used -= noted.cost
        self._first_index, self._first_place = noted.index, noted.place + 1
        for field in range(<int>OBJECTS):
            Py_DECREF(<object>noted.objects[field])
        self._start += 1
        self._count -= 1

    cdef void _free(self) noexcept:
        while self._count:
            self._drop_oldest()
        PyMem_Free(self._ring)
        self._ring, self._room, self._start = NULL, 0, 0

    def _forget(self):
        """Drop all changes."""
        self._free()
        self.bytes_used = 0

    # -- reading

    def _position_of(self, Py_ssize_t number):
        """Return the position of a change; the oldest is number 0."""
        cdef Noted *noted = self._at(number)
        return noted.index, noted.place

    def _changes_of(self, Py_ssize_t first, Py_ssize_t end, list scopes):
        """Return the changes of some numbers: all, or those of the keys of some scopes."""
        cdef list changes = []
        cdef Py_ssize_t number
        cdef Noted *noted
        for number in range(first, min(end, self._count)):
            noted = self._at(number)
            if scopes is None or _concerns(noted, scopes):
                fields = (
                    (noted.index, noted.place), noted.db, <object>noted.objects[<int>KIND],
                    <object>noted.objects[<int>NAME], <object>noted.objects[<int>KEY], <object>noted.objects[<int>NOW],
                    <object>noted.objects[<int>BEFORE],
                )
                changes.append(tuple.__new__(_change_type, fields))
        return changes
