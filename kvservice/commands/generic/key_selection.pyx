# cython: boundscheck=False, wraparound=False, cdivision=True, binding=False
"""The loops of SCAN and KEYS over the table. scan.py describes cursors and positions.

Guarantees: nothing is changed. The order is that of the slots. No reference into the table is held during a pause.
"""

cimport cython
from cpython.bytes cimport PyBytes_FromStringAndSize
from libc.stdint cimport INT64_MIN, uint64_t
from libc.stdlib cimport qsort

from kvservice.keyspace.key_table cimport BUCKET_CAPACITY, CRC_AT, DROPPED_CRC_BITS, SLOT_AT, Entry, KeyTable, Span
from kvservice.keyspace.slots cimport crc32_at
from kvservice.protocol.glob_segments cimport Segments

from kvservice.keyspace import pausing

cdef enum:
    SLOTS = 16384
    POSITION_BITS = 32
    NUMBER_BITS = 8  # enough for the number of an entry in its bucket

cdef Py_ssize_t PIECE = pausing.PIECE


cdef int _compare(const void* left, const void* right) noexcept nogil:
    cdef uint64_t one = (<const uint64_t*>left)[0], other = (<const uint64_t*>right)[0]
    return (one > other) - (one < other)


@cython.final
cdef class Selection:
    """Collects the unexpired keys of a database that match a pattern and have a type."""

    cdef readonly list found
    cdef KeyTable _table
    cdef object _clock, _classes
    cdef Segments _segments
    cdef object _matches  # for any other pattern
    cdef long long _now_ms
    cdef object _expect
    cdef Py_ssize_t _seen, _paused_at, _matched

    def __cinit__(self, KeyTable table not None, clock, matches, classes, expect, /):
        self.found = []
        self._table, self._clock, self._now_ms = table, clock, clock.now_ms
        self._classes, self._expect = classes, expect
        if type(matches) is Segments:
            self._segments = matches
        else:
            self._matches = matches

    def take(self, uint64_t first, uint64_t end, /):
        """Select in a span of the table's places; return how many keys it has."""
        cdef Entry[BUCKET_CAPACITY] entries
        cdef Span span = Span(first, end)
        cdef Py_ssize_t count = 0, found = self._table.read_bucket(&span, entries)
        while found >= 0:
            self._take_all(entries, found)
            count += found
            span.first, span.end = span.end, end
            found = self._table.read_bucket(&span, entries)
        return count

    def scan(self, uint64_t cursor, Py_ssize_t count, uint64_t end, /):
        """Select among about ``count`` keys from a cursor on, before the slot ``end``; return the next cursor."""
        cdef Entry[BUCKET_CAPACITY] entries
        cdef Span span
        cdef Py_ssize_t found
        cdef uint64_t slot = cursor >> POSITION_BITS, position = cursor & 0xFFFFFFFFu
        end = min(end, <uint64_t>SLOTS)
        while slot < end:
            if count <= 0:
                return slot << POSITION_BITS
            if not position:
                # Skip the empty slots, and take one that is a single bucket at once if ``count`` has room for it.
                span = Span(slot << SLOT_AT, end << SLOT_AT)
                found = self._table.read_bucket(&span, entries)
                if found < 0:
                    break
                slot = span.first >> SLOT_AT
                if found <= count and found == self._table.count_in(slot):
                    self._take_all(entries, found)
                    count -= found
                    slot += 1
                    continue
            position = self._take_page(slot, position, &count)
            if position:
                return slot << POSITION_BITS | position
            slot += 1
        return end % SLOTS << POSITION_BITS

    cdef long long _take_page(self, uint64_t slot, uint64_t first, Py_ssize_t* count) except -1:
        """Select among ``count`` keys of a slot from a position on; return the next position, or 0 if none is left."""
        cdef Entry[BUCKET_CAPACITY] entries
        cdef uint64_t[BUCKET_CAPACITY] ordered
        cdef uint64_t position, group, last_group = first >> DROPPED_CRC_BITS, end = (slot + 1) << SLOT_AT
        cdef Span span = Span(slot << SLOT_AT | last_group << CRC_AT, end)
        cdef Py_ssize_t at, found = self._table.read_bucket(&span, entries)
        while found >= 0:
            for at in range(found):
                ordered[at] = <uint64_t>crc32_at(entries[at].key.start, entries[at].key.size) << NUMBER_BITS | at
            qsort(ordered, found, sizeof(uint64_t), _compare)
            for at in range(found):
                position = ordered[at] >> NUMBER_BITS
                group = position >> DROPPED_CRC_BITS
                if position >= first:
                    if count[0] <= 0 and group != last_group:
                        self._end_bucket(found)
                        return group << DROPPED_CRC_BITS
                    last_group = group
                    count[0] -= 1
                    self._take(&entries[ordered[at] & ((1 << NUMBER_BITS) - 1)])
            self._end_bucket(found)
            span.first, span.end = span.end, end
            found = self._table.read_bucket(&span, entries)
        return 0

    cdef int _take_all(self, const Entry* entries, Py_ssize_t found) except -1:
        cdef Py_ssize_t at
        for at in range(found):
            self._take(entries + at)
        return self._end_bucket(found)

    cdef int _take(self, const Entry* entry) except -1:
        """Select a key, unless it has expired, or its type or a simple pattern rules it out."""
        if INT64_MIN < entry.expiry_ms <= self._now_ms and self._clock.is_expired(entry.expiry_ms):
            return 0
        if self._segments is not None and not self._segments.match(<unsigned char*>entry.key.start, entry.key.size):
            return 0
        if self._classes is None or (bytes if entry.value == NULL else type(<object>entry.value)) in self._classes:
            if entry.long_key != NULL:
                self.found.append(<object>entry.long_key)
            else:
                self.found.append(PyBytes_FromStringAndSize(entry.key.start, entry.key.size))
        return 0

    cdef int _end_bucket(self, Py_ssize_t keys) except -1:
        """Do what may pause, now that the entries of a bucket are no longer needed."""
        if self._matches is not None:
            self.found[self._matched :] = list(filter(self._matches, self.found[self._matched :]))
            self._matched = len(self.found)
        self._seen += keys
        if self._seen >= self._paused_at + PIECE and self._expect is not None:
            self._paused_at = self._seen
            self._expect(self._seen)
            pausing.pause()
        return 0
