# cython: boundscheck=False, wraparound=False, cdivision=True, initializedcheck=False
"""Records key changes for the change feed. It is compiled because every write pays for it while a Watch is open.

Changes are structs in a ring buffer, and become ``Change`` objects only when they are read.
history.py says what is kept of them.
"""

from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_CheckExact, PyBytes_GET_SIZE
from cpython.long cimport PyLong_CheckExact
from cpython.mem cimport PyMem_Free, PyMem_Malloc
from cpython.object cimport PyObject
from cpython.ref cimport Py_DECREF, Py_INCREF
from libc.string cimport memcmp
from kvservice.keyspace.key_table cimport KeyTable

cdef extern from *:
    void prefetch "__builtin_prefetch"(const void *place) noexcept nogil

cdef enum:
    # The objects of a change.
    KIND, NAME, KEY, NOW, BEFORE, OBJECTS

cdef enum:
    # A change's objects are prefetched this many changes before it is dropped, as they are no longer cached by then.
    AHEAD = 8
    CAPACITY_MIN = 1024

cdef struct Recorded:
    long long index
    Py_ssize_t cost
    int place, db
    PyObject *objects[<int>OBJECTS]

cdef object _change_type, _seen
cdef Py_ssize_t _text_bytes_max, _change_bytes


def take_terms(change_type, seen, text_bytes_max, change_bytes):
    """Receive the definitions of history.py, which imports this module."""
    global _change_type, _seen, _text_bytes_max, _change_bytes
    _change_type, _seen, _text_bytes_max, _change_bytes = change_type, seen, text_bytes_max, change_bytes


cdef inline object _kept(object value):
    """Return what the history keeps of a value."""
    if value is None or PyLong_CheckExact(value):
        return value
    return value if PyBytes_CheckExact(value) and PyBytes_GET_SIZE(value) <= _text_bytes_max else _seen(value)


cdef object _kept_at(object db, bytes key):
    return _kept((<KeyTable?>db.table).get(key))


cdef inline Py_ssize_t _put(Recorded *change, int field, object value) noexcept:
    """Store a reference; return the object's length if it is bytes, else 0."""
    Py_INCREF(value)
    change.objects[field] = <PyObject *>value
    return PyBytes_GET_SIZE(value) if PyBytes_CheckExact(value) else 0


cdef inline bint _is_below(object one, object other) noexcept:
    cdef Py_ssize_t size = PyBytes_GET_SIZE(one), other_size = PyBytes_GET_SIZE(other)
    cdef int order = memcmp(PyBytes_AS_STRING(one), PyBytes_AS_STRING(other), min(size, other_size))
    return order < 0 or (order == 0 and size < other_size)


cdef bint _concerns(const Recorded *change, list scopes) except -1:
    cdef object key = <object>change.objects[<int>KEY]
    for scope in scopes:
        database, first, end = <tuple>scope
        if change.db == <int>database and (
            not PyBytes_GET_SIZE(<object>change.objects[<int>KIND])
            or (not _is_below(key, first) and (end is None or _is_below(key, end)))
        ):
            return True
    return False


cdef class Recorder:
    """Records the changes of one machine."""

    cdef object _context
    cdef Recorded *_ring
    cdef Py_ssize_t _capacity, _start, _count  # ``_capacity`` is a power of two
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
        """The history is complete from this position on."""
        return self._first_index, self._first_place

    @first.setter
    def first(self, position):
        self._first_index, self._first_place = position

    cdef inline Recorded *_at(self, Py_ssize_t number) noexcept:
        return &self._ring[(self._start + number) & (self._capacity - 1)]

    # -- recording

    cdef int _follow_entry(self) except -1:
        cdef long long index = self._context.index
        if index != self._index:
            self._index, self._place = index, 0
            self._before = {}
        return 0

    cdef dict _previous_values(self, object db):
        self._follow_entry()
        previous = self._before.get(db.index)
        if previous is None:
            previous = self._before[db.index] = {}
        return <dict>previous

    def capture(self, db, bytes key):
        """Capture a key's value before it changes. Only collections have changed already, and no content is kept of
        them."""
        cdef dict previous = self._previous_values(db)
        if key not in previous:
            previous[key] = _kept_at(db, key)

    def uncapture(self, db, bytes key):
        """Forget the value of a key that was removed without an event, so that the next event does not show it."""
        self._previous_values(db).pop(key, None)

    def add(self, db, bytes kind, name, bytes key):
        """Record an event, after the key has changed."""
        cdef dict previous = self._previous_values(db)
        if PyBytes_GET_SIZE(kind):
            now = _kept_at(db, key)
            before = previous.get(key, now)
            previous[key] = now
        else:
            now = before = None
            self._before = {}
        self._append(db.index, kind, name, key, now, before)

    cdef int _append(self, int db, object kind, object name, object key, object now, object before) except -1:
        if self._count == self._capacity:
            self._grow()
        cdef Recorded *change = self._at(self._count)
        change.index, change.place, change.db = self._index, self._place, db
        _put(change, KIND, kind)
        _put(change, NAME, name)
        change.cost = _change_bytes + _put(change, KEY, key) + _put(change, NOW, now) + _put(change, BEFORE, before)
        self._place += 1
        self._count += 1
        self.bytes_used += change.cost
        while self.bytes_used > self.bytes_max and self._count:
            self._drop_oldest()
        if self.on_change is not None:
            on_change, self.on_change = self.on_change, None
            on_change()
        return 0

    cdef int _grow(self) except -1:
        cdef Py_ssize_t number, capacity = max(<Py_ssize_t>CAPACITY_MIN, 2 * self._capacity)
        cdef Recorded *ring = <Recorded *>PyMem_Malloc(capacity * sizeof(Recorded))
        if ring == NULL:
            raise MemoryError
        for number in range(self._count):
            ring[number] = self._at(number)[0]
        PyMem_Free(self._ring)
        self._ring, self._capacity, self._start = ring, capacity, 0
        return 0

    cdef void _drop_oldest(self) noexcept:
        cdef Recorded *change = self._at(0)
        cdef int field
        if self._count > AHEAD:
            for field in range(<int>KEY, <int>OBJECTS):
                prefetch(self._at(AHEAD).objects[field])
        self.bytes_used -= change.cost
        self._first_index, self._first_place = change.index, change.place + 1
        for field in range(<int>OBJECTS):
            Py_DECREF(<object>change.objects[field])
        self._start += 1
        self._count -= 1

    cdef void _free(self) noexcept:
        while self._count:
            self._drop_oldest()
        PyMem_Free(self._ring)
        self._ring, self._capacity, self._start = NULL, 0, 0

    def _forget(self):
        """Drop all changes."""
        self._free()
        self.bytes_used = 0

    # -- reading

    def _position_of(self, Py_ssize_t number):
        """Return the position of a change; the oldest is number 0."""
        cdef Recorded *change = self._at(number)
        return change.index, change.place

    def _changes_of(self, Py_ssize_t first, Py_ssize_t end, list scopes):
        """Return the changes numbered ``first`` to ``end``, filtered by ``scopes`` unless that is None."""
        cdef list changes = []
        cdef Py_ssize_t number
        cdef Recorded *change
        for number in range(first, min(end, self._count)):
            change = self._at(number)
            if scopes is None or _concerns(change, scopes):
                fields = (
                    (change.index, change.place), change.db, <object>change.objects[<int>KIND],
                    <object>change.objects[<int>NAME], <object>change.objects[<int>KEY], <object>change.objects[<int>NOW],
                    <object>change.objects[<int>BEFORE],
                )
                changes.append(tuple.__new__(_change_type, fields))
        return changes
