"""Looks up and stores keys in a loop, for GET and SET in batches and for imports. Commands use Database instead.

A caller looks a key up, stores it, and calls ``commit`` once after any number of keys::

    cdef Found found
    cdef Pending pending = nothing_pending()
    look_up(db.values, db.expires, slot, key, &found)
    store(db, None, &pending, &found, key, value)
    pending.changes += 1
    commit(db, &pending)

Guarantees: after ``commit``, the same keys, expiry times and counters as the methods of Database leave.
Leaves to the caller: using those methods for a speculation and for a key that has a listener; passing the running
snapshot, or None, as ``saver``; counting ``Pending.changes``. Strings are not reported to blocked clients.
"""

from cpython.bytearray cimport PyByteArray_AS_STRING, PyByteArray_CheckExact
from cpython.bytes cimport PyBytes_CheckExact
from cpython.dict cimport PyDict_SetItem
from cpython.long cimport PyLong_CheckExact
from cpython.object cimport PyObject
from libc.stdint cimport uint8_t, uint32_t

from kvservice.keyspace.expiry_times cimport ExpiryTimes
from kvservice.keyspace.slots cimport slot_at
from kvservice.keyspace.values cimport cost_of, key_cost

cdef extern from "Python.h":
    PyObject* list_item "PyList_GET_ITEM"(PyObject* items, Py_ssize_t at) noexcept nogil
    PyObject* dict_item "PyDict_GetItemWithError"(PyObject* keys, PyObject* key) except? NULL
    Py_ssize_t dict_size "PyDict_GET_SIZE"(PyObject* keys) noexcept


cdef struct Found:
    # The result of a lookup. The references are borrowed, so a change of the key invalidates them.
    unsigned slot
    PyObject* keys  # values[slot]
    PyObject* expiry_times  # expires[slot]
    PyObject* value  # NULL if the key is not stored
    bint has_expiry
    long long expiry_ms  # 0 unless ``has_expiry``


cdef struct Pending:
    # What ``commit`` will add to the counters of the database. Batching saves Python integer arithmetic for each key.
    Py_ssize_t changes
    Py_ssize_t keys
    Py_ssize_t expiry_times
    Py_ssize_t size_bytes
    Py_ssize_t unindexed_max  # caches ``unindexed_keys_max``; -1 if unknown


cdef uint32_t crc32_at(const char* key, Py_ssize_t size) noexcept nogil
cdef bint has_prefix(tuple prefixes, const char* key, Py_ssize_t size) noexcept
cdef bint is_of_interest(object interest, bytes key) except -1
cdef Py_ssize_t unindexed_keys_max(object db) except -1
cdef PyObject* allocate_slot(object db, unsigned slot) except NULL
cdef int remove_expiry(object db, object saver, Pending* pending, Found* found, object key) except -1
cdef int commit(object db, Pending* pending) except -1


cdef inline Pending nothing_pending() noexcept:
    return Pending(0, 0, 0, 0, -1)


cdef inline bint look_up_expiry(PyObject* expiry_times, object key, long long* expiry_ms) except -1:
    """Look a key up in ``expires[slot]``; return whether it has an expiry time."""
    return expiry_times != <PyObject*>None and (<ExpiryTimes?><object>expiry_times).find(key, expiry_ms)


cdef inline int look_up(list values, list expires, unsigned slot, object key, Found* found) except -1:
    """Look a key up in the lists of a database, whether or not it has expired."""
    found.slot = slot
    found.keys = list_item(<PyObject*>values, slot)
    found.expiry_times = list_item(<PyObject*>expires, slot)
    found.value = dict_item(found.keys, <PyObject*>key)
    found.expiry_ms = 0
    found.has_expiry = found.value != NULL and look_up_expiry(found.expiry_times, key, &found.expiry_ms)
    return 0


cdef inline bint is_unindexed(object db, Pending* pending, const Found* found) except -1:
    """Return whether a key can enter or leave its slot without updating a large-slot index or the sorted index."""
    if pending.unindexed_max < 0:
        pending.unindexed_max = unindexed_keys_max(db)
    return dict_size(found.keys) < pending.unindexed_max


cdef inline int store(object db, object saver, Pending* pending, Found* found, object key, object value) except -1:
    """Insert or overwrite a key, as ``Database.store`` does. The value may be a collection if no client is blocked."""
    cdef Py_ssize_t freed_bytes = 0
    if found.value != NULL:
        freed_bytes = string_cost(found.value)
        if freed_bytes < 0:
            # The old value is a collection or a paged string, which may need lazy free.
            db.store(found.slot, key, value)
            return 0
    elif not is_unindexed(db, pending, found) or (not dict_size(found.keys) and db.blocked_clients is not None):
        # Python maintains the indexes, and reports the first key of a slot to blocked clients.
        db.store(found.slot, key, value)
        return 0
    if saver is not None:
        saver.save_before(found.slot, key)
    if found.value != NULL:
        pending.size_bytes -= freed_bytes
    else:
        if not dict_size(found.keys):
            found.keys = allocate_slot(db, found.slot)
        pending.keys += 1
        pending.size_bytes += key_cost(key)
    pending.size_bytes += cost_of(value)
    return PyDict_SetItem(<object>found.keys, key, value)


cdef inline Py_ssize_t string_cost(PyObject* value) except? -2:
    """Return the cost of a string that needs no lazy free; -1 for other values."""
    if PyBytes_CheckExact(<object>value) or PyLong_CheckExact(<object>value) or PyByteArray_CheckExact(<object>value):
        return cost_of(<object>value)
    return -1


cdef inline const uint8_t* bytes_of(object text) except NULL:
    """Return the buffer of a bytes or bytearray object. A typed memoryview would add seconds of compile time."""
    if PyByteArray_CheckExact(text):
        return <const uint8_t*>PyByteArray_AS_STRING(text)
    return <bytes?>text
