# Stores the keys of an import through the compiled write interface (keyspace/database_compiled.pxd). Included by
# compiled.pyx. The general path in commands/internal/importing.py gets each key that is refused, expired or rare.
#
# Most of the time goes to cache misses, because each key lands in a different one of 16,384 dicts. So the dicts of
# several keys are prefetched together, as in state_machine/fast_path.pyx.

cdef extern from *:
    """
    #define redan_prefetch(place) __builtin_prefetch(place)
    /* The header and index of a dict's hash table. Prefetching a wrong address is harmless. */
    static inline void redan_prefetch_table(PyObject *keys) {
        const char *table = (const char *)((PyDictObject *)keys)->ma_keys;
        for (int line = 0; line < 3; line++) __builtin_prefetch(table + 64 * line);
    }
    """
    void redan_prefetch(const void* place) noexcept
    void redan_prefetch_table(PyObject* keys) noexcept

cdef enum:
    GROUP = 32


cdef class Storing:
    """Stores the keys of one command in a Database with no watchers, blocked clients or sorted index."""

    cdef object db, saver
    cdef list values, expires
    cdef _Limits limits
    cdef bint replaces
    cdef int64_t now_ms, hold_ms, held_span_ms
    cdef Py_ssize_t key_bytes_max
    cdef Pending pending

    def __init__(
        self, db, thresholds, tuple node_limits, Py_ssize_t key_bytes_max, bint replaces, int64_t hold_ms,
        int64_t held_span_ms,
    ):
        self.db, self.saver, self.now_ms = db, db.saver, db.clock.now_ms
        self.limits = _limits_of(thresholds, node_limits)
        self.key_bytes_max, self.replaces = key_bytes_max, replaces
        self.hold_ms, self.held_span_ms = hold_ms, held_span_ms
        self.pending = nothing_pending()

    def store(self, list keys, bint are_texts, general) -> None:
        """Store one of the lists from ``file.keys_in``, in order; call ``general`` for each key that needs Python."""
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
                    redan_prefetch(<const char*>PyList_GET_ITEM(self.values, slots[at]) + 16)
                    redan_prefetch(<const char*>PyList_GET_ITEM(self.expires, slots[at]) + 16)
                for at in range(count):
                    redan_prefetch_table(PyList_GET_ITEM(self.values, slots[at]))
                for at in range(count):
                    key = keys[first + at]
                    if not self._store(slots[at], key[0], key[1], key[2], are_texts):
                        commit(self.db, &self.pending)
                        general(*key)
                        # The first key and the first expiry time of a database replace its shared lists.
                        self.values, self.expires = self.db.values, self.db.expires
        finally:
            commit(self.db, &self.pending)

    cdef bint _store(self, unsigned slot, object expiry, bytes name, bytes content, bint is_text) except -1:
        """Store a key, or change nothing and return False."""
        cdef Found found
        cdef long long number = 0
        cdef int64_t expiry_ms
        if len(name) > self.key_bytes_max or self.values is NO_VALUES:
            return False
        if expiry is not None:
            if self.expires is NO_EXPIRY_TIMES or (not self.hold_ms and <int64_t>expiry <= self.now_ms):
                return False
        if is_text:
            value = content
            if spells_integer(PyBytes_AS_STRING(content), len(content), &number):
                value = number
        else:
            try:
                value = _collection(content, &self.limits)
            except ValueError:
                return False
            if value is None:
                return False
        look_up(self.values, self.expires, slot, name, &found)
        # An existing key is replaced here only if it is a string, and neither the old nor the new key expires.
        if found.value != NULL and not (
            self.replaces and expiry is None and not found.has_expiry and string_cost(found.value) >= 0
        ):
            return False
        self.pending.changes += 1
        if expiry is None:
            store(self.db, self.saver, &self.pending, &found, name, value)
            if not is_text and self.db.indexes is not None:
                self.db.indexes.touch(name)
            return True
        expiry_ms = expiry
        if self.hold_ms and expiry_ms < self.held_span_ms:
            expiry_ms = self.hold_ms + max(<int64_t>0, expiry_ms)
        # This counts the second change.
        self.db.set_until(name, value, expiry_ms)
        return True
