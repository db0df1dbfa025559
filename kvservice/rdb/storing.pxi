# Stores the keys of an import. Included by compiled.pyx. The general path in commands/internal/importing.py gets each
# key that is refused, expired or rare.

cdef enum:
    GROUP = 64  # keys that are prefetched together


cdef class Storing:
    """Stores the keys of one command in a Database with no watchers or blocked clients."""

    cdef object db
    cdef _Limits limits
    cdef bint replaces
    cdef int64_t now_ms, hold_ms, held_span_ms
    cdef Py_ssize_t key_bytes_max

    def __init__(
        self, db, thresholds, tuple node_limits, Py_ssize_t key_bytes_max, bint replaces, int64_t hold_ms,
        int64_t held_span_ms,
    ):
        self.db, self.now_ms = db, db.clock.now_ms
        self.limits = _limits_of(thresholds, node_limits)
        self.key_bytes_max, self.replaces = key_bytes_max, replaces
        self.hold_ms, self.held_span_ms = hold_ms, held_span_ms

    def store(self, list keys, bint are_texts, general) -> None:
        """Store one of the lists from ``file.keys_in``, in order; call ``general`` for each key that needs Python."""
        cdef Py_ssize_t first
        cdef list group
        cdef tuple key
        for first in range(0, len(keys), GROUP):
            group = keys[first : first + GROUP]
            self.db.prefetch([key[1] for key in group], 0, 1)
            for key in group:
                if not self._store(key[0], key[1], key[2], are_texts):
                    general(*key)

    cdef bint _store(self, object expiry, bytes name, bytes content, bint is_text) except -1:
        """Store a key, or change nothing and return False."""
        cdef long long number = 0
        cdef int64_t expiry_ms
        if len(name) > self.key_bytes_max or (not self.replaces and self.db.peek(name) is not None):
            return False
        if expiry is not None and not self.hold_ms and <int64_t>expiry <= self.now_ms:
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
        self.db.set(name, value)
        if expiry is not None:
            expiry_ms = expiry
            if self.hold_ms and expiry_ms < self.held_span_ms:
                expiry_ms = self.hold_ms + max(<int64_t>0, expiry_ms)
            self.db.set_expiry(name, expiry_ms)
        return True
