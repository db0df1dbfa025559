# The fields of a hash together with their deadlines: the storage of ``ExpiringHash``. Included by packed.pyx.
#
# While only the first BARE positions have deadlines, they are an array by position, which is searched linearly as the
# fields are. From then on they are a sorted set. The form does not show, and may differ between nodes.

cdef enum:
    TIME_BYTES = 6  # of a deadline in the array; 0 is none
    TIME_BITS = 48
    SORTED = BARE + 1

cdef uint32_t CRC32_TABLE[256]
CRC32_TABLE[:] = [crc32(bytes([byte]), 0xFFFFFFFF) ^ 0xFFFFFFFF for byte in range(256)]

cdef struct Times:
    uint32_t count  # of the deadlines that follow; or SORTED, and then this is a ``SortedTimes``

cdef struct SortedTimes:
    uint32_t count
    uint32_t total  # the digest of the deadlines
    PyObject *deadlines


cdef class TimedFields:
    """A hash, and a deadline in ms for some of its fields."""

    def __cinit__(self, Hash fields=None):
        if fields is None:
            fields = Hash.__new__(Hash)
        Py_INCREF(fields)
        self.plain = <void *>fields
        self.times = checked(PyMem_Calloc(1, times_bytes(0)))

    def __dealloc__(self):
        if self.plain != NULL:
            if is_sorted(self):
                Py_DECREF(<object>(<SortedTimes *>self.times).deadlines)
            PyMem_Free(self.times)
            Py_DECREF(<Hash>self.plain)

    def __len__(self):
        return (<Hash>self.plain).n

    @property
    def fields(self):
        """Others may add fields and change values here, but not remove any."""
        return <Hash>self.plain

    @property
    def cost(self):
        """Memory in bytes."""
        return timed_cost(self)

    @property
    def deadlines(self):
        """The fields that have a deadline, with that as their score."""
        return sorted_times(self) if is_sorted(self) else gathered_times(self, INFINITY)

    @property
    def earliest_ms(self):
        """The earliest deadline, or None."""
        cdef uint64_t before = UINT64_MAX
        cdef uint32_t at
        if is_sorted(self):
            score = sorted_times(self).lowest
            return None if score is None else int(score)
        for at in range(count_times(self)):
            before = min(before, time_at(self, at) - 1)  # None wraps around.
        return None if before == UINT64_MAX else before + 1

    def deadline_of(self, bytes field not None):
        """Return a field's deadline, or None."""
        if is_sorted(self):
            score = value_of(sorted_times(self), field)
            return None if score is None else int(score)
        cdef uint64_t time = time_at(self, position_of(self, field))
        return time if time else None

    def set_deadline(self, bytes field not None, int64_t deadline_ms):
        """Set or replace the deadline of a stored field."""
        cdef uint32_t at
        if not is_sorted(self):
            at = position_of(self, field)
            if at < BARE and deadline_ms > 0 and deadline_ms >> TIME_BITS == 0:
                if at >= (<Times *>self.times).count:
                    resize_times(self, at + 1)
                store_time(self, at, deadline_ms)
                return
            sort_times(self)
        old = value_of(sorted_times(self), field)
        if old is not None:
            (<SortedTimes *>self.times).total -= time_weight(field, len(field), <int64_t><double>old)
        (<SortedTimes *>self.times).total += time_weight(field, len(field), deadline_ms)
        put_score(sorted_times(self), field, deadline_ms)

    def persist(self, bytes field not None):
        """Remove a field's deadline; return whether it had one."""
        if is_sorted(self):
            return remove_sorted_time(self, field)
        cdef uint32_t at = position_of(self, field)
        if not time_at(self, at):
            return False
        store_time(self, at, 0)
        return True

    def remove(self, bytes field not None):
        """Remove a field; return whether it was stored."""
        cdef Hash fields = <Hash>self.plain
        cdef uint32_t at = position_of(self, field), last = fields.n - 1, count = (<Times *>self.times).count, i
        if is_sorted(self):
            remove_sorted_time(self, field)
        elif at < count:
            if closes_gap(at, last):
                for i in range(at, count):
                    store_time(self, i, time_at(self, i + 1))
            else:
                store_time(self, at, time_at(self, last))
            resize_times(self, min(count, last))
        if at < fields.n:
            remove_at(fields, at)
            return True
        return False

    def count_due(self, double until_ms):
        """Return how many fields have a deadline at or before ``until_ms``."""
        cdef uint32_t due = 0, at
        if is_sorted(self):
            return count_below(sorted_times(self), until_ms, b"", True)
        for at in range(count_times(self)):
            due += 0 < time_at(self, at) <= until_ms
        return due

    def first_due(self, double until_ms, uint32_t limit):
        """Return up to ``limit`` of those fields, by deadline and then by name."""
        cdef SortedSet deadlines = sorted_times(self) if is_sorted(self) else gathered_times(self, until_ms)
        return listed(FLAT, deadlines, 0, min(limit, count_below(deadlines, until_ms, b"", True)), True)

    def items(self, uint32_t first=0, uint32_t count=0xFFFFFFFF):
        """Return field, value and deadline, or 0 for none, from a position on."""
        cdef list found = []
        cdef uint32_t at = first
        for field, value in listed(PAIRED, <Hash>self.plain, first, count, False):
            found.append((field, value, (self.deadline_of(field) or 0) if is_sorted(self) else time_at(self, at)))
            at += 1
        return found

    def copy(self):
        """Return an independent copy."""
        cdef TimedFields new = type(self)((<Hash>self.plain).copy())
        if is_sorted(self):
            keep_sorted(new, sorted_times(self).copy(), (<SortedTimes *>self.times).total)
        else:
            resize_times(new, (<Times *>self.times).count)
            memcpy(new.times, self.times, times_bytes((<Times *>self.times).count))
        return new

    def digest(self):
        """Return a checksum of fields, values, positions and deadlines."""
        return <uint64_t>times_digest(self) << 32 | <uint64_t>(<Hash>self.plain).digest()

    def free(self, uint32_t blocks):
        """Free a part of a dropped hash; return whether more is left."""
        if is_sorted(self) and sorted_times(self).free(blocks):
            return True
        # The plain hash was stored on its own before the first deadline, or is so again, and may still be in use.
        return references_to(<PyObject *>self.plain) == 1 and (<Hash>self.plain).free(blocks)


cdef Py_ssize_t timed_cost(TimedFields t) noexcept:
    cdef SortedTimes *times = <SortedTimes *>t.times
    if is_sorted(t):
        return ROWS_BYTES + rows_cost(<Hash>t.plain) + sizeof(SortedTimes) + rows_cost(<Rows>times.deadlines)
    return ROWS_BYTES + rows_cost(<Hash>t.plain) + times_bytes((<Times *>t.times).count)

cdef inline uint32_t position_of(TimedFields t, bytes field) noexcept:
    """Return a field's position, or one beyond all others if it is not stored."""
    cdef uint8_t *p
    return <uint32_t>find(<Hash>t.plain, PyBytes_AS_STRING(field), PyBytes_GET_SIZE(field), &p)

cdef uint32_t time_weight(const char *name, size_t n, uint64_t time) except? 0:
    """Return what a deadline adds to the digest: the CRC-32 of its eight bytes and the field's name."""
    cdef uint32_t crc = 0xFFFFFFFF
    cdef size_t i
    for i in range(8):
        crc = CRC32_TABLE[<uint8_t>(crc ^ time >> 8 * i)] ^ crc >> 8
    if n >= LONG:  # Only then does zlib's speed make up for the call.
        return crc32(name[:n], ~crc)
    for i in range(n):
        crc = CRC32_TABLE[<uint8_t>(crc ^ name[i])] ^ crc >> 8
    return ~crc

cdef uint32_t times_digest(TimedFields t) except? 0:
    cdef uint32_t total = 0, at
    cdef const char *name
    cdef size_t n
    cdef uint8_t *p = NULL
    if is_sorted(t):
        return (<SortedTimes *>t.times).total
    for at in range(count_times(t)):
        p = next_row(<Hash>t.plain, at, p)
        if time_at(t, at):
            name = start(p, &n)
            total += time_weight(name, n, time_at(t, at))
    return total

# -- by position -------------------------------------------------------------------------------------------------------

cdef inline uint32_t times_bytes(uint32_t count) noexcept:
    return rounded(sizeof(Times) + count * TIME_BYTES)

cdef inline uint32_t count_times(TimedFields t) noexcept:
    """Return how many positions to read. A plain hash that is stored on its own again may have shrunk."""
    return min((<Times *>t.times).count, (<Hash>t.plain).n)

cdef inline uint64_t time_at(TimedFields t, uint32_t at) noexcept:
    if at >= (<Times *>t.times).count:
        return 0
    cdef uint16_t *parts = <uint16_t *>(<Times *>t.times + 1) + 3 * at
    return <uint64_t>parts[2] << 32 | <uint64_t>parts[1] << 16 | parts[0]

cdef inline void store_time(TimedFields t, uint32_t at, uint64_t time) noexcept:
    cdef uint16_t *parts = <uint16_t *>(<Times *>t.times + 1) + 3 * at
    parts[0], parts[1], parts[2] = <uint16_t>time, <uint16_t>(time >> 16), <uint16_t>(time >> 32)

cdef void resize_times(TimedFields t, uint32_t count) noexcept:
    cdef uint32_t was = (<Times *>t.times).count, at
    if times_bytes(count) != times_bytes(was):
        t.times = checked(PyMem_Realloc(t.times, times_bytes(count)))
    (<Times *>t.times).count = count
    for at in range(was, count):
        store_time(t, at, 0)

cdef SortedSet gathered_times(TimedFields t, double until_ms):
    """Return the deadlines up to a time as a new sorted set."""
    cdef SortedSet deadlines = SortedSet.__new__(SortedSet)
    cdef uint8_t *p = NULL
    cdef uint32_t at
    for at in range(count_times(t)):
        p = next_row(<Hash>t.plain, at, p)
        if 0 < time_at(t, at) <= until_ms:
            set_score(deadlines, -1, NULL, p, time_at(t, at))
    return deadlines

# -- as a sorted set ---------------------------------------------------------------------------------------------------

cdef inline bint is_sorted(TimedFields t) noexcept:
    return (<Times *>t.times).count == SORTED

cdef inline SortedSet sorted_times(TimedFields t):
    return <SortedSet>(<SortedTimes *>t.times).deadlines

cdef int sort_times(TimedFields t) except -1:
    keep_sorted(t, gathered_times(t, INFINITY), times_digest(t))
    return 0

cdef void keep_sorted(TimedFields t, SortedSet deadlines, uint32_t total) noexcept:
    """Replace the array."""
    cdef SortedTimes times = SortedTimes(SORTED, total, <PyObject *>deadlines)
    Py_INCREF(deadlines)
    PyMem_Free(t.times)
    t.times = memcpy(checked(PyMem_Malloc(sizeof(times))), &times, sizeof(times))

cdef bint remove_sorted_time(TimedFields t, bytes field) except -1:
    old = value_of(sorted_times(t), field)
    if old is not None:
        (<SortedTimes *>t.times).total -= time_weight(field, len(field), <int64_t><double>old)
    return old is not None and remove_member(sorted_times(t), field)
