# cython: boundscheck=False, wraparound=False, cdivision=True, initializedcheck=False
"""The expiry times of one slot, in about 24 bytes per key.

Layout: an array of entries (key, time), and a hash table of 32-bit cells with linear probing. A cell holds an entry's
position in its low bits, and the rest of the key's hash above them, so that a probe rarely reads another key. The entry
of a deleted key is reused for the next new one. Positions, and so the order of iteration, never depend on hashes.

Every 64th entry is the header of a block, and caches the block's earliest time. A large table also caches that of
every 64 blocks. A search for expired keys therefore skips most of a slot that has millions of keys.

Guarantees: setting the time of a key that is there keeps the old key object.
Leaves to the caller: not depending on the order of the keys, which differs between nodes.
"""

cimport cython
from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_Check, PyBytes_GET_SIZE
from cpython.mem cimport PyMem_Free, PyMem_Malloc, PyMem_Realloc
from cpython.object cimport PyObject_Hash
from cpython.ref cimport Py_INCREF, Py_XDECREF, Py_XINCREF
from libc.limits cimport LLONG_MAX, LLONG_MIN
from libc.string cimport memcmp, memcpy, memset

cdef extern from *:
    void _prefetch "__builtin_prefetch"(const void* place) noexcept nogil

cdef enum:
    BLOCK = 64
    GROUP = 64 * BLOCK
    CELLS_MIN = 8
    KEYS_MAX = 1 << 30

cdef enum Part:
    KEYS
    TIMES
    ITEMS

NEVER_MS = LLONG_MAX
NO_TIME = LLONG_MIN
cdef long long UNKNOWN = LLONG_MIN
"""An earliest time that has to be searched for again."""
cdef object REQUIRED = object()


cdef class ExpiryTimes:
    """Maps the keys of one slot to their expiry times in ms."""

    def __cinit__(self):
        self._earliest_ms = LLONG_MAX

    def __dealloc__(self):
        cdef uint32_t position
        for position in range(self._end):
            Py_XDECREF(self._entries[position].key)
        PyMem_Free(self._entries)
        PyMem_Free(self._cells)
        PyMem_Free(self._groups)

    # -- for compiled callers

    cpdef Py_ssize_t time_of(self, key) except? -1:
        """Return the time of a key, or NO_TIME."""
        cdef long long time_ms = LLONG_MIN
        self.find(key, &time_ms)
        return time_ms

    cpdef set_time(self, key, long long time_ms):
        """Set the time of a key."""
        self.put(key, time_ms, False)

    cpdef discard(self, key):
        """Remove a key if it is there."""
        cdef long long time_ms = 0
        self.remove(key, &time_ms)

    cdef void prefetch(self) noexcept:
        """Load the start of the table, which in most slots is all of it, into the processor's cache."""
        _prefetch(self._cells)
        _prefetch(self._entries)
        _prefetch(<char*>self._entries + 64)

    cdef bint find(self, object key, long long* time_ms) except -1:
        """Look a key up; return whether it is there."""
        cdef uint32_t* cell = self._cell_of(key)
        if cell == NULL:
            return False
        time_ms[0] = self._entries[cell[0] & self._mask].time_ms
        return True

    cdef int put(self, object key, long long time_ms, bint adopts_key) except -1:
        """Set a key's time. With ``adopts_key``, this key object replaces an equal one."""
        cdef uint32_t* cell = self._cell_of(key)
        if cell == NULL:
            self._reserve(1)
            return self._insert(key, time_ms)
        cdef uint32_t position = cell[0] & self._mask
        cdef Entry* entry = &self._entries[position]
        self._time_removed(position)
        entry.time_ms = time_ms
        self._time_added(position)
        if adopts_key:
            Py_INCREF(key)
            Py_XDECREF(entry.key)
            entry.key = <PyObject*>key
        return 0

    cdef bint remove(self, object key, long long* time_ms) except -1:
        """Remove a key; return whether it was there."""
        cdef uint32_t* cell = self._cell_of(key)
        if cell == NULL:
            return False
        cdef uint32_t position = cell[0] & self._mask
        cdef Entry* entry = &self._entries[position]
        if self._cells[(cell - self._cells + 1) & self._mask]:
            # Probes must pass this cell. Position 0 is a header, so it matches no key.
            cell[0] = ~self._mask
        else:
            cell[0] = 0
            self._used_cells -= 1
        self._time_removed(position)
        time_ms[0] = entry.time_ms
        Py_XDECREF(entry.key)
        entry[0] = Entry(NULL, self._first_free)
        self._first_free = position
        self.count -= 1
        return True

    # -- the hash table

    cdef uint32_t* _cell_of(self, object key) except? NULL:
        """Return the cell of a key, or NULL."""
        if not PyBytes_Check(key):
            raise TypeError("a key must be bytes")
        if not self.count:
            return NULL
        cdef uint32_t mask = self._mask, key_hash = <uint32_t>PyObject_Hash(key)
        cdef uint32_t at = key_hash & mask
        cdef Py_ssize_t size = PyBytes_GET_SIZE(key)
        cdef PyObject* other
        while self._cells[at]:
            if not (self._cells[at] ^ key_hash) & ~mask:
                other = self._entries[self._cells[at] & mask].key
                if other == <PyObject*>key or (
                    other != NULL
                    and PyBytes_GET_SIZE(<object>other) == size
                    and memcmp(PyBytes_AS_STRING(<object>other), PyBytes_AS_STRING(key), size) == 0
                ):
                    return &self._cells[at]
            at = (at + 1) & mask
        return NULL

    cdef int _insert(self, object key, long long time_ms) except -1:
        """Add a key that is not there, and for which there is room."""
        cdef uint32_t position = self._first_free
        if position:
            self._first_free = <uint32_t>self._entries[position].time_ms
        else:
            if self._end % BLOCK == 0:
                self._entries[self._end] = Entry(NULL, LLONG_MAX)
                self._end += 1
            position = self._end
            self._end += 1
        Py_INCREF(key)
        self._entries[position] = Entry(<PyObject*>key, time_ms)
        self.count += 1
        self._link(position)
        self._time_added(position)
        return 0

    cdef void _link(self, uint32_t position) noexcept:
        """Give an entry a cell."""
        cdef uint32_t mask = self._mask, key_hash = <uint32_t>PyObject_Hash(<object>self._entries[position].key)
        cdef uint32_t at = key_hash & mask
        while self._cells[at] & mask:
            at = (at + 1) & mask
        self._used_cells += self._cells[at] == 0
        self._cells[at] = (key_hash & ~mask) | position

    cdef int _reserve(self, size_t keys) except -1:
        """Make room for some more keys."""
        cdef size_t total = self.count + keys
        cdef size_t capacity = total + (total + BLOCK - 2) // (BLOCK - 1)
        cdef void* memory
        if total > KEYS_MAX:
            raise MemoryError
        if capacity > self._capacity:
            capacity = max(capacity, <size_t>self._capacity + self._capacity // 8 + 2)
            memory = PyMem_Realloc(self._entries, capacity * sizeof(Entry))
            if memory == NULL:
                raise MemoryError
            self._entries, self._capacity = <Entry*>memory, <uint32_t>capacity
            self._reset_groups()
        # At most 80 % of the cells are used. Their number never falls, so every position fits into the mask.
        cdef size_t cells = <size_t>self._mask + 1
        if 10 * (self._used_cells + keys) <= 8 * cells:
            return 0
        # Clearing the cells of deleted keys is enough if that frees a tenth of all cells.
        cells = max(cells, <size_t>CELLS_MIN)
        while 10 * total > (7 if self.count else 8) * cells:
            cells *= 2
        memory = PyMem_Malloc(cells * sizeof(uint32_t))
        if memory == NULL:
            raise MemoryError
        memset(memory, 0, cells * sizeof(uint32_t))
        PyMem_Free(self._cells)
        self._cells, self._mask, self._used_cells = <uint32_t*>memory, <uint32_t>(cells - 1), 0
        cdef uint32_t position
        for position in range(self._end):
            if self._entries[position].key != NULL:
                self._link(position)
        return 0

    # -- the earliest times

    cdef void _time_added(self, uint32_t position) noexcept:
        cdef long long time_ms = self._entries[position].time_ms
        cdef Entry* header = &self._entries[position - position % BLOCK]
        header.time_ms = min(header.time_ms, time_ms)
        if self._groups != NULL:
            self._groups[position // GROUP] = min(self._groups[position // GROUP], time_ms)
        self._earliest_ms = min(self._earliest_ms, time_ms)

    cdef void _time_removed(self, uint32_t position) noexcept:
        cdef long long time_ms = self._entries[position].time_ms
        cdef Entry* header = &self._entries[position - position % BLOCK]
        if header.time_ms == time_ms:
            header.time_ms = UNKNOWN
        if self._groups != NULL and self._groups[position // GROUP] == time_ms:
            self._groups[position // GROUP] = UNKNOWN
        if self._earliest_ms == time_ms:
            self._earliest_ms = UNKNOWN

    cdef long long _earliest_in(self, uint32_t header) noexcept:
        """Return the earliest time of a block."""
        cdef Entry* entries = self._entries
        cdef uint32_t position
        if entries[header].time_ms == UNKNOWN:
            entries[header].time_ms = LLONG_MAX
            for position in range(header + 1, min(header + BLOCK, self._end)):
                if entries[position].key != NULL:
                    entries[header].time_ms = min(entries[header].time_ms, entries[position].time_ms)
        return entries[header].time_ms

    cdef int _reset_groups(self) except -1:
        """Give the groups of a new capacity their earliest times, all unknown."""
        cdef size_t number, count = (<size_t>self._capacity + GROUP - 1) // GROUP
        if count > 1:
            PyMem_Free(self._groups)
            self._groups = <long long*>PyMem_Malloc(count * sizeof(long long))
            if self._groups == NULL:
                raise MemoryError
            for number in range(count):
                self._groups[number] = UNKNOWN
        return 0

    cdef long long _earliest_in_group(self, uint32_t first) noexcept:
        """Return the earliest time of the group that begins at a position."""
        if self._groups != NULL and self._groups[first // GROUP] != UNKNOWN:
            return self._groups[first // GROUP]
        cdef long long time_ms = LLONG_MAX
        cdef uint32_t header = first, end = min(first + GROUP, self._end)
        while header < end:
            time_ms = min(time_ms, self._earliest_in(header))
            header += BLOCK
        if self._groups != NULL:
            self._groups[first // GROUP] = time_ms
        return time_ms

    cdef uint32_t _next_due(self, uint32_t position, long long now_ms) noexcept:
        """Return the first position from this one on whose key has expired; at least ``_end`` if there is none."""
        while position < self._end:
            if self._groups != NULL and position % GROUP == 0 and self._earliest_in_group(position) > now_ms:
                position += GROUP
            elif position % BLOCK == 0 and self._earliest_in(position) > now_ms:
                position += BLOCK
            elif self._entries[position].key == NULL or self._entries[position].time_ms > now_ms:
                position += 1
            else:
                break
        return position

    def earliest_ms(self):
        """Return the earliest time; NEVER_MS if there is no key."""
        cdef uint32_t first = 0
        if self._earliest_ms == UNKNOWN:
            self._earliest_ms = LLONG_MAX
            while first < self._end:
                self._earliest_ms = min(self._earliest_ms, self._earliest_in_group(first))
                first += GROUP
        return self._earliest_ms

    def due(self, long long now_ms, Py_ssize_t limit):
        """Return up to ``limit`` keys that have expired by ``now_ms``."""
        cdef list keys = []
        cdef uint32_t position = 0
        while len(keys) < limit:
            position = self._next_due(position, now_ms)
            if position >= self._end:
                break
            keys.append(<object>self._entries[position].key)
            position += 1
        return keys

    def count_due(self, long long now_ms):
        """Return how many keys have expired by ``now_ms``."""
        cdef uint32_t position = self._next_due(0, now_ms), count = 0
        while position < self._end:
            count += 1
            position = self._next_due(position + 1, now_ms)
        return count

    # -- many keys at once

    def load(self, keys, list times not None):
        """Set the time of each key, except where it is None."""
        cdef size_t count = 0
        for time_ms in times:
            count += time_ms is not None
        self._reserve(count)
        for key, time_ms in zip(keys, times, strict=True):
            if time_ms is not None:
                self.put(key, time_ms, False)

    def copy(self):
        """Return a copy, which is smaller if most entries are free."""
        cdef ExpiryTimes copy = ExpiryTimes.__new__(ExpiryTimes)
        cdef uint32_t position
        if 2 * self.count <= self._end:
            copy._reserve(self.count)
            for position in range(self._end):
                if self._entries[position].key != NULL:
                    copy._insert(<object>self._entries[position].key, self._entries[position].time_ms)
            return copy
        cdef size_t cell_bytes = (<size_t>self._mask + 1) * sizeof(uint32_t)
        copy._entries = <Entry*>PyMem_Malloc(self._end * sizeof(Entry))
        copy._cells = <uint32_t*>PyMem_Malloc(cell_bytes)
        if copy._entries == NULL or copy._cells == NULL:
            raise MemoryError
        memcpy(copy._entries, self._entries, self._end * sizeof(Entry))
        memcpy(copy._cells, self._cells, cell_bytes)
        for position in range(self._end):
            Py_XINCREF(self._entries[position].key)
        copy.count, copy._end, copy._capacity, copy._first_free = self.count, self._end, self._end, self._first_free
        copy._mask, copy._used_cells, copy._earliest_ms = self._mask, self._used_cells, self._earliest_ms
        copy._reset_groups()
        return copy

    def free(self, uint32_t keys):
        """Free some keys of a dropped table, of which only ``len`` may be used afterwards."""
        while keys and self._end:
            self._end -= 1
            if self._entries[self._end].key != NULL:
                Py_XDECREF(self._entries[self._end].key)
                self._entries[self._end].key = NULL
                self.count -= 1
                keys -= 1

    # -- as a dict

    def __len__(self):
        return self.count

    def __contains__(self, key):
        return self._cell_of(key) != NULL

    def __getitem__(self, key):
        cdef long long time_ms = 0
        if not self.find(key, &time_ms):
            raise KeyError(key)
        return time_ms

    def __setitem__(self, key, long long time_ms):
        self.put(key, time_ms, False)

    def get(self, key, default=None):
        cdef long long time_ms = 0
        if not self.find(key, &time_ms):
            return default
        return time_ms

    def pop(self, key, default=REQUIRED):
        cdef long long time_ms = 0
        if self.remove(key, &time_ms):
            return time_ms
        if default is REQUIRED:
            raise KeyError(key)
        return default

    def __iter__(self):
        return _walk(self, KEYS, 1)

    def __reversed__(self):
        return _walk(self, KEYS, -1)

    def keys(self):
        return _walk(self, KEYS, 1)

    def values(self):
        return _walk(self, TIMES, 1)

    def items(self):
        return _walk(self, ITEMS, 1)

    def __eq__(self, other):
        if type(other) is not ExpiryTimes:
            return NotImplemented
        if self.count != (<ExpiryTimes>other).count:
            return False
        cdef uint32_t position
        cdef long long time_ms = 0
        cdef Entry entry
        for position in range(self._end):
            entry = self._entries[position]
            if entry.key != NULL:
                if not (<ExpiryTimes>other).find(<object>entry.key, &time_ms) or time_ms != entry.time_ms:
                    return False
        return True

    def __repr__(self):
        return repr(dict(self.items()))

    def __sizeof__(self):
        return object.__sizeof__(self) + self._capacity * sizeof(Entry) + (<size_t>self._mask + 1) * sizeof(uint32_t)


@cython.final
@cython.no_gc
cdef class _Walk:
    """Iterates over a table. If that changes meanwhile, keys may be missed or repeated."""

    cdef ExpiryTimes table
    cdef Part part
    cdef long long position, step

    def __iter__(self):
        return self

    def __next__(self):
        cdef Entry entry
        while 0 <= self.position < self.table._end:
            entry = self.table._entries[self.position]
            self.position += self.step
            if entry.key == NULL:
                continue
            if self.part == TIMES:
                return entry.time_ms
            key = <object>entry.key
            return key if self.part == KEYS else (key, entry.time_ms)
        raise StopIteration


cdef _Walk _walk(ExpiryTimes table, Part part, int step):
    cdef _Walk walk = _Walk.__new__(_Walk)
    walk.table, walk.part, walk.step = table, part, step
    walk.position = 0 if step > 0 else <long long>table._end - 1
    return walk
