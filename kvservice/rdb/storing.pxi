# The keys of an import go into a database, with the state and the accounts that Database.set and set_expiry leave.
# Part of rdb_compiled.pyx. The twin is in importing.py, and it gets every key that is refused, expired or unusual.
#
# Most of the time is spent waiting for memory, because each key lies in another of 16,384 dicts. So the processor is
# asked for the dicts of some keys at once, as in state_machine/fast_path.pyx.

cdef extern from *:
    """
    #define redan_ask_for(place) __builtin_prefetch(place)
    /* The head and the index of a dict's table. A hint for a wrong address does no harm. */
    static inline void redan_ask_for_table(PyObject *keys) {
        if (keys == Py_None) return;
        const char *table = (const char *)((PyDictObject *)keys)->ma_keys;
        for (int line = 0; line < 3; line++) __builtin_prefetch(table + 64 * line);
    }
    """
    void redan_ask_for(const void* place) noexcept
    void redan_ask_for_table(PyObject* keys) noexcept

cdef enum:
    GROUP = 32


cdef inline Py_ssize_t _cost_of(object value) except -1:
    cdef Py_ssize_t cost = string_cost(<PyObject*>value)
    return cost if cost >= 0 else value.cost


cdef class Storing:
    """Stores the keys of one command in a Database that nobody watches, waits for or keeps in order."""

    cdef object db, saver
    cdef list values, expires
    cdef _Limits limits
    cdef bint replaces
    cdef int64_t now_ms, hold_ms, held_span_ms
    cdef Py_ssize_t key_bytes_max, sparse_max
    cdef Py_ssize_t changes, keys_added, bytes_added  # not yet in the accounts of the database

    def __init__(
        self, db, thresholds, tuple node_limits, Py_ssize_t key_bytes_max, bint replaces, int64_t hold_ms,
        int64_t held_span_ms,
    ):
        self.db, self.saver, self.now_ms = db, db.saver, db.clock.now_ms
        self.limits = _limits_of(thresholds, node_limits)
        self.key_bytes_max, self.replaces = key_bytes_max, replaces
        self.hold_ms, self.held_span_ms = hold_ms, held_span_ms
        self.sparse_max = database.SPARSE_MAX

    def store(self, list keys, bint are_texts, twin) -> None:
        """Store one of the lists of rdb_file.keys_in, in its order; call ``twin`` for each key that is left to it."""
        cdef unsigned[GROUP] slots
        cdef Py_ssize_t first, at, count
        cdef bytes name
        cdef tuple key
        self.values, self.expires = self.db.values, self.db.expires
        try:
            for first in range(0, len(keys), GROUP):
                count = min(<Py_ssize_t>GROUP, len(keys) - first)
                for at in range(count):
                    name = (<tuple?>keys[first + at])[1]
                    slots[at] = slot_at(PyBytes_AS_STRING(name), PyBytes_GET_SIZE(name))
                    redan_ask_for(<const char*>PyList_GET_ITEM(self.values, slots[at]) + 16)
                    redan_ask_for(<const char*>PyList_GET_ITEM(self.expires, slots[at]) + 16)
                for at in range(count):
                    redan_ask_for_table(PyList_GET_ITEM(self.values, slots[at]))
                    redan_ask_for_table(PyList_GET_ITEM(self.expires, slots[at]))
                for at in range(count):
                    key = keys[first + at]
                    if not self._store(slots[at], key[0], key[1], key[2], are_texts):
                        self._account()
                        twin(*key)
                        # The first key, and the first deadline, give the database lists of its own.
                        self.values, self.expires = self.db.values, self.db.expires
        finally:
            self._account()

    cdef int _account(self) except -1:
        if self.changes:
            self.db.changes += self.changes
            self.db.key_count += self.keys_added
            self.db.bytes_used += self.bytes_added
            self.changes = self.keys_added = self.bytes_added = 0
        return 0

    cdef bint _store(self, unsigned slot, object deadline, bytes name, bytes content, bint is_text) except -1:
        """Store a key, or leave all keys as they are and return False."""
        cdef dict keys = self.values[slot]
        cdef Py_ssize_t size = len(keys)
        cdef int64_t number = 0
        if size >= self.sparse_max or len(name) > self.key_bytes_max or self.values is NO_VALUES:
            return False
        if deadline is not None:
            if self.expires is NO_EXPIRY_TIMES or (not self.hold_ms and <int64_t>deadline <= self.now_ms):
                return False
        if is_text:
            value = content
            if _integer(<const uint8_t*>PyBytes_AS_STRING(content), len(content), &number):
                value = number
        else:
            try:
                value = _collection(content, &self.limits)
            except ValueError:
                return False
            if value is None:
                return False
        if self.saver is not None:
            self.saver.save_before(slot)
        if keys is EMPTY_SLOT:
            keys = self.values[slot] = {}
        old = keys.setdefault(name, value)
        if len(keys) == size:
            return self.replaces and deadline is None and self._replace(slot, name, old, value)
        self.changes += 1
        self.keys_added += 1
        self.bytes_added += ((len(name) + 48) & -16) + _cost_of(value)
        if deadline is not None:
            self._add_deadline(slot, name, deadline)
        return True

    cdef bint _replace(self, unsigned slot, bytes name, object old, object value) except -1:
        """Put a value in the place of a string without a deadline; return False for any other."""
        if string_cost(<PyObject*>old) < 0 or name in (self.expires[slot] or ()):
            return False
        (<dict>self.values[slot])[name] = value
        self.changes += 1
        self.bytes_added += _cost_of(value) - _cost_of(old)
        return True

    cdef int _add_deadline(self, unsigned slot, bytes name, int64_t deadline_ms) except -1:
        cdef Found absent = Found(slot, NULL, NULL)
        if self.hold_ms and deadline_ms < self.held_span_ms:
            deadline_ms = self.hold_ms + max(<int64_t>0, deadline_ms)
        self.changes += 1
        return set_expiry(self.db, &absent, name, deadline_ms)
