# cython: boundscheck=False, wraparound=False, cdivision=True, binding=False
"""The loops of SCAN and KEYS over slots and their keys. scan.py describes cursors and positions.

Guarantees: nothing is changed. The order is that of the slots, and in a part of a slot that of the positions.
Leaves to the caller: changing no key while a call is paused.
"""

cimport cython
from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_GET_SIZE
from cpython.dict cimport PyDict_Next
from cpython.object cimport PyObject
from libc.string cimport memcmp

from kvservice.keyspace.database_compiled cimport crc32_at, dict_size, list_item
from kvservice.keyspace.expiry_times cimport ExpiryTimes
from kvservice.protocol.glob_segments cimport Segments

from kvservice.keyspace import large_slots, pausing
from kvservice.keyspace.database import EMPTY_SLOT

cdef extern from "Python.h":
    ctypedef struct PyDictObject:
        void* ma_keys
    PyObject** items_of "PySequence_Fast_ITEMS"(object items) noexcept
    void prefetch "__builtin_prefetch"(const void* address) noexcept nogil

cdef enum:
    QUEUED_MAX = 32  # keys that are fetched from memory at the same time
    SLOTS_AHEAD = 8
    RUN = 16  # slots that are skipped together if all are empty, as nearly all of a small database are

cdef long long POSITIONS = 1LL << 32
cdef Py_ssize_t PIECE = pausing.PIECE
cdef int LIST_BITS = large_slots.LIST_BITS
cdef PyObject* EMPTY_RUN[RUN]
for _at in range(RUN):
    EMPTY_RUN[_at] = <PyObject*>EMPTY_SLOT

cdef struct Queued:
    PyObject* key
    PyObject* value
    Py_ssize_t slot


@cython.final
cdef class Selection:
    """Collects the unexpired keys of a database that match a pattern and have a type."""

    cdef readonly list found
    cdef list _values, _expires
    cdef object _clock, _matches, _classes
    cdef long long _now_ms
    cdef bint _pauses
    cdef Py_ssize_t _seen

    def __cinit__(self, list values not None, list expires not None, clock, matches, classes, bint pauses, /):
        self.found = []
        self._values, self._expires, self._clock, self._now_ms = values, expires, clock, clock.now_ms
        self._matches, self._classes, self._pauses = matches, classes, pauses

    def take_keys(self, Py_ssize_t slot, keys, /):
        """Select among some keys of a slot, whatever their types are."""
        for key in keys:
            if self._is_wanted(key, None) and self._is_live(slot, key):
                self.found.append(key)

    def take_slots(self, Py_ssize_t slot, Py_ssize_t count, /):
        """Select in whole slots from one on, until these had ``count`` keys; return the next slot."""
        slot = self._take_fitting(slot, len(self._values), &count)
        if count > 0 and slot < len(self._values):
            count = len(self._values[slot])
            return self._take_fitting(slot, slot + 1, &count)
        return slot

    def scan(self, unsigned long long cursor, Py_ssize_t count, Py_ssize_t end, indexes, /):
        """Select among about ``count`` keys from a cursor on, before the slot ``end``; return the next cursor."""
        cdef Py_ssize_t slot = cursor // POSITIONS
        cdef long long position = cursor % POSITIONS
        end = min(end, len(self._values))
        while True:
            if not position:
                slot = self._take_fitting(slot, end, &count)
            if slot >= end:
                return end % len(self._values) * POSITIONS
            if count <= 0:
                return slot * POSITIONS
            position = self._take_page(slot, position, &count, indexes.get(slot))
            if position:
                return slot * POSITIONS + position
            slot += 1

    cdef Py_ssize_t _take_fitting(self, Py_ssize_t slot, Py_ssize_t end, Py_ssize_t* count) except -1:
        """Select in whole slots while ``count`` has room for their keys; return the first slot that has more."""
        cdef Queued[QUEUED_MAX] queue
        cdef Py_ssize_t at, queued = 0
        cdef PyObject* values = <PyObject*>self._values
        cdef PyObject* keys
        while slot < end:
            if not slot % RUN and slot + RUN <= end:
                if not memcmp(items_of(self._values) + slot, EMPTY_RUN, sizeof(EMPTY_RUN)):
                    slot += RUN
                    continue
            if slot + 2 * SLOTS_AHEAD < end:
                prefetch(list_item(values, slot + 2 * SLOTS_AHEAD))
                keys = <PyObject*>(<PyDictObject*>list_item(values, slot + SLOTS_AHEAD)).ma_keys
                prefetch(keys)
                prefetch(<char*>keys + 64)
            keys = list_item(values, slot)
            if dict_size(keys):
                if dict_size(keys) > count[0]:
                    break
                count[0] -= dict_size(keys)
                stored, at = <object>keys, 0
                while PyDict_Next(stored, &at, &queue[queued].key, &queue[queued].value):
                    prefetch(<char*>queue[queued].key + 16)
                    prefetch(<char*>queue[queued].key + 47)
                    queue[queued].slot = slot
                    queued += 1
                    if queued == QUEUED_MAX:
                        self._take_queued(queue, queued)
                        queued = 0
                        self._pace(QUEUED_MAX)
            slot += 1
        self._take_queued(queue, queued)
        return slot

    cdef int _take_queued(self, Queued* queue, Py_ssize_t count) except -1:
        cdef Py_ssize_t at
        for at in range(count):
            if self._is_wanted(<object>queue[at].key, <object>queue[at].value):
                if self._is_live(queue[at].slot, <object>queue[at].key):
                    self.found.append(<object>queue[at].key)
        return 0

    cdef long long _take_page(self, Py_ssize_t slot, long long first, Py_ssize_t* count, index) except -1:
        """Select among ``count`` keys of a slot from a position on; return the next position, or 0 if none is left."""
        cdef Py_ssize_t at, wanted = count[0]
        cdef long long number, stop = POSITIONS, last = -1
        cdef list placed = []
        stored = self._values[slot]
        if index is not None:
            lists = index.lists
            for number in range(first >> LIST_BITS, POSITIONS >> LIST_BITS):
                if (keys := lists.get(number)) is not None and _place(placed, keys, first, stop) > wanted:
                    break
        else:
            if wanted < len(stored):
                # Positions are evenly spread, so this part of the slot nearly always has enough keys.
                stop = first + (2 * wanted + 8) * (POSITIONS // len(stored))
            if _place(placed, stored, first, stop) <= wanted and stop < POSITIONS:
                _place(placed, stored, stop, POSITIONS)
        placed.sort()
        for at in range(len(placed)):
            pair = <tuple>placed[at]
            number, key = pair[0], pair[1]
            if at >= wanted and number != last:
                break
            last = number
            if self._is_live(slot, key):
                count[0] -= 1
                if self._is_wanted(key, None if self._classes is None else stored[key]):
                    self.found.append(key)
            self._pace(1)
        return last + 1 if len(placed) > wanted else 0

    cdef inline bint _is_wanted(self, key, value) except -1:
        if type(self._matches) is Segments:
            if not (<Segments>self._matches).match(<unsigned char*>PyBytes_AS_STRING(key), PyBytes_GET_SIZE(key)):
                return False
        elif self._matches is not None and not self._matches(key):
            return False
        return self._classes is None or type(value) in self._classes

    cdef bint _is_live(self, Py_ssize_t slot, key) except -1:
        cdef long long expiry_ms = 0
        cdef ExpiryTimes times = self._expires[slot]
        if times is None or times._earliest_ms > self._now_ms or not times.find(key, &expiry_ms):
            return True
        return expiry_ms > self._now_ms or not self._clock.is_expired(expiry_ms)

    cdef int _pace(self, Py_ssize_t keys) except -1:
        self._seen += keys
        if self._seen >= PIECE and self._pauses:
            self._seen = 0
            pausing.pause()
        return 0


cdef Py_ssize_t _place(list placed, keys, long long first, long long stop) except -1:
    """Append the keys in a range of positions, each after its position; return the length of the list."""
    cdef long long position
    for key in keys:
        position = crc32_at(PyBytes_AS_STRING(key), PyBytes_GET_SIZE(key))
        if first <= position < stop:
            placed.append((position, key))
    return len(placed)
