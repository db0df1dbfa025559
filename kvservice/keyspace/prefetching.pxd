"""Loads a key and its value into the processor's cache before they are looked up.

A lookup misses the cache several times in a row. Done for many keys in passes, these misses overlap: first
``slots.prefetch_slots``, then ``prefetch_key``. CPython has no call that finds an entry without touching the key, so
this reads a dict's table, whose layout is the same in 3.11 to 3.14. Later versions get no prefetch.

Guarantees: no result depends on it.
"""

from cpython.list cimport PyList_GET_ITEM
from cpython.object cimport PyObject
from libc.stdint cimport int8_t, int16_t, int32_t, uint8_t, uint32_t

cdef extern from "Python.h":
    int PY_VERSION_HEX
    ctypedef struct PyDictObject:
        void* ma_keys
    ctypedef struct PyHash_FuncDef:
        Py_hash_t (*hash)(const void* text, Py_ssize_t size) noexcept
    PyHash_FuncDef* PyHash_GetFuncDef() noexcept
    void prefetch "__builtin_prefetch"(const void* place) noexcept nogil


cdef struct DictTable:  # followed by the positions of the entries, by hash, and then by the entries
    Py_ssize_t references
    uint8_t log2_size
    uint8_t log2_index_bytes
    uint8_t kind  # 0 if the entries have the form below
    uint32_t version
    Py_ssize_t usable
    Py_ssize_t entry_count


cdef struct DictEntry:
    Py_hash_t hash
    PyObject* key
    PyObject* value


cdef inline const DictEntry* likely_entry(PyObject* keys, const char* key, Py_ssize_t size) noexcept:
    """Return the entry of a dict that has the hash of a key, if it is among the first probes; otherwise NULL."""
    cdef const DictTable* table = <const DictTable*>(<PyDictObject*>keys).ma_keys
    if PY_VERSION_HEX >= 0x030F0000 or table.kind != 0 or table.log2_size >= 32:
        return NULL
    cdef const char* index = <const char*>(table + 1)
    cdef const DictEntry* entries = <const DictEntry*>(index + (<size_t>1 << table.log2_index_bytes))
    cdef Py_hash_t wanted = PyHash_GetFuncDef().hash(key, size)
    cdef size_t mask = (<size_t>1 << table.log2_size) - 1, perturb = <size_t>wanted
    cdef size_t at = perturb & mask
    cdef Py_ssize_t position
    for _ in range(8):
        if table.log2_size < 8:
            position = (<const int8_t*>index)[at]
        elif table.log2_size < 16:
            position = (<const int16_t*>index)[at]
        else:
            position = (<const int32_t*>index)[at]
        if position == -1:
            break
        if 0 <= position < table.entry_count and entries[position].hash == wanted:
            return entries + position
        perturb >>= 5
        at = (5 * at + perturb + 1) & mask
    return NULL


cdef inline void prefetch_key(list values, unsigned slot, const char* key, Py_ssize_t size) noexcept:
    """Prefetch the stored object of a key, and the start of its value."""
    cdef const DictEntry* entry = likely_entry(PyList_GET_ITEM(values, slot), key, size)
    if entry != NULL:
        prefetch(entry.key)
        prefetch(<const char*>entry.key + 48)
        prefetch(entry.value)
        prefetch(<const char*>entry.value + 64)
