# cython: boundscheck=False, wraparound=False, cdivision=True, initializedcheck=False
"""The keys of one database, each with its value and expiry time. key_table.pyi describes the methods.

Keys lie in buckets of up to 128, packed into one allocation each, and a tree orders the buckets by *place*: a number
made of the key's slot, most of its CRC-32, and some bits of a hash that is secret to the process. The first two give
SCAN and the digest an order that all nodes share. The third spreads keys that a client has chosen to collide in both.
The included files have the records, the buckets and the tree.

Guarantees: a lookup or change touches one bucket and the nodes above it, however large a slot is. Memory is freed as
keys are removed. A method that raises, as with MemoryError, leaves the keys unchanged, but ``free`` may stop halfway.
Leaves to the caller: depending neither on the order of keys nor on the bounds of buckets, which differ between nodes;
nor on the identity of a short string or an integer, which is made anew for each lookup.
"""

cimport cython
from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_FromStringAndSize, PyBytes_GET_SIZE
from cpython.long cimport PyLong_AsLongLongAndOverflow
from cpython.mem cimport PyMem_RawFree, PyMem_RawMalloc, PyMem_RawRealloc
from cpython.ref cimport Py_XDECREF, Py_XINCREF
from libc.stdint cimport INT64_MAX, INT64_MIN, UINT32_MAX, int8_t
from libc.stdlib cimport qsort
from libc.string cimport memcmp, memcpy, memmove, memset

from kvservice.keyspace.slots cimport crc32_at, slot_at
from kvservice.keyspace.values cimport INTEGER_BYTES, SHORT_KEY_BYTES_MAX, SHORT_VALUE_BYTES_MAX, cost_of, short_cost

from kvservice.security.hash_secret import HASH_SECRET

cdef extern from "Python.h":
    ctypedef struct PyHash_FuncDef:
        Py_hash_t hash(const void* text, Py_ssize_t size) noexcept
    PyHash_FuncDef* PyHash_GetFuncDef() noexcept
    void prefetch_address "__builtin_prefetch"(const void* address) noexcept nogil
    const int64_t NONE_MS "INT64_MIN"
    const int64_t NEVER "INT64_MAX"
    const uint64_t END "((uint64_t)1 << 63)"

cdef enum:
    SLOTS = 16384
    CORRECTIONS_MAX = 256  # outdated bounds that one search for expired keys corrects, in about a microsecond each
    COUNTED_BUCKETS_MAX = 256

NO_TIME = NONE_MS
PLACES = END
SLOT_PLACES = <uint64_t>1 << SLOT_AT
BUCKET_KEYS_MAX = BUCKET_CAPACITY
CHILDREN_MAX = 64

cdef PyHash_FuncDef* hash_function = PyHash_GetFuncDef()
cdef uint64_t secret = HASH_SECRET | 1  # An odd factor keeps different hashes different.

include "key_table_records.pxi"
include "key_table_buckets.pxi"
include "key_table_tree.pxi"


cdef inline uint64_t place_sought(KeyTable table) noexcept:
    cdef uint32_t crc = crc32_at(PyBytes_AS_STRING(table._key), PyBytes_GET_SIZE(table._key))
    return place_from(table._slot, crc, table._hash)


cdef void locate(KeyTable table) noexcept:
    """Find the key of the last lookup again. Every change of a bucket or of the tree ends with this."""
    cdef Node* node = node_of_slot(&table.root, &table._path, table._slot)
    if is_branch(node):
        node = descend(&table._path, place_sought(table), DEPTH_MAX - 1)
    table._cell = table._record = NULL
    if node.cells:
        table._cell = probe(node, PyBytes_AS_STRING(table._key), PyBytes_GET_SIZE(table._key), table._hash)
        if table._cell[0]:
            table._record = record_of(node, table._cell[0])


cdef inline uint8_t* seek(KeyTable table, bytes key) except? NULL:
    """Return the record of a key, or NULL. Hot path."""
    if key is None:
        raise TypeError("None is not a key")
    if key is not table._key:
        table._key = key
        table._slot = slot_at(PyBytes_AS_STRING(key), PyBytes_GET_SIZE(key))
        table._hash = hash_at(PyBytes_AS_STRING(key), PyBytes_GET_SIZE(key))
        locate(table)
    return table._record


cdef int make_room(KeyTable table, uint32_t keys, uint32_t size) except -1:
    """Make room for more keys and bytes in the bucket of the last lookup. The keys must fit into one bucket."""
    cdef Node* node = table._path.nodes[table._path.depth]
    cdef bint has_memory
    while not has_room(node, keys, size) or node.keys + keys > table._bucket_keys_max:
        if table._path.depth < SLOT_DEPTH:
            has_memory = add_fixed_branch(table, node, table._path.depth)
        elif node.keys + keys > table._bucket_keys_max:
            has_memory = split_on(table, &table._path, table._slot)
        else:
            has_memory = rebuild(node, keys, size)
        locate(table)
        if not has_memory:
            raise MemoryError
        node = table._path.nodes[table._path.depth]
    return 0


cdef int write(KeyTable table, const uint8_t* record) except -1:
    """Append a record for the key of the last lookup, in place of the one it has. No reference is counted."""
    cdef uint32_t size = size_of(record)
    cdef bint is_new = table._record == NULL
    cdef int expiring = (record[2] & EXPIRES) - (0 if is_new else table._record[2] & EXPIRES)
    cdef Node* bucket = table._path.nodes[table._path.depth]
    cdef uint32_t reused = 0
    if is_new and table.root.keys == UINT32_MAX:
        raise MemoryError("a database holds at most 4,294,967,295 keys")
    # The last record of a bucket grows in place, as when SET is followed by EXPIRE.
    if not is_new and table._record + size_of(table._record) == records_of(bucket) + bucket.used:
        reused = size_of(table._record)
    if is_new or bucket.used + size - reused > bucket.room:
        make_room(table, is_new, size)
        bucket = table._path.nodes[table._path.depth]
    if not is_new:
        retire(bucket, table._record)
    table._record = <uint8_t*>memcpy(records_of(bucket) + bucket.used, record, size)
    table._cell[0] = table._hash >> 48 << 16 | (bucket.used + 1)
    bucket.used += size
    if is_new or expiring:
        count(&table._path, is_new, expiring)
    if record[2] & EXPIRES:
        lower_bounds(&table._path, time_in(record))
    if reused > size or (bucket.dead and not is_new):
        if is_oversized(bucket) and rebuild(bucket, 0, 0):
            locate(table)
    return 0


cdef int store(KeyTable table, object value, int64_t expiry_ms) except -1:
    """Give the key of the last lookup a value and an expiry time."""
    cdef uint8_t[RECORD_BYTES_MAX] record
    cdef uint8_t* old = table._record
    cdef PyObject* replaced = NULL if old == NULL else object_in(old)
    cdef Stored stored
    encode(value, &stored)
    if old != NULL and old[1] == stored.size and time_in(old) == expiry_ms:
        write_value(old, &stored)
    else:
        if old == NULL:
            write_key(record, table._key, table._hash)
        else:
            memcpy(record, old, HEADER_BYTES + old[0])
        write_value(record, &stored)
        write_time(record, expiry_ms)
        write(table, record)
        if old == NULL:
            Py_XINCREF(long_key_object(record))
    if stored.flags & IS_OBJECT:
        Py_XINCREF(<PyObject*>value)
    Py_XDECREF(replaced)
    return 0


cdef inline const Node* next_bucket(KeyTable table, Span* span, bint* is_whole) noexcept:
    """Narrow a span to the first bucket in it, and return that; NULL if there is none."""
    cdef Span own = Span(0, END)
    cdef const Node* bucket = bucket_from(&table.root, 0, span.first, &own) if span.first < min(span.end, END) else NULL
    if bucket == NULL or own.first >= span.end:
        return NULL
    is_whole[0] = span.first <= own.first and own.end <= span.end
    span.first, span.end = max(span.first, own.first), min(span.end, own.end)
    return bucket


cdef Py_ssize_t records_in(KeyTable table, Span* span, const uint8_t** records) noexcept:
    """Narrow a span to the first bucket in it, and list the records in that span; -1 if there is no bucket."""
    cdef bint is_whole = False
    cdef const Node* bucket = next_bucket(table, span, &is_whole)
    cdef Py_ssize_t found = 0, offset
    if bucket == NULL:
        return -1
    # Each record tells where the next one begins, so their cache misses would not overlap by themselves.
    for offset in range(0, min(bucket.used, 8192), 64):
        prefetch_address(records_of(bucket) + offset)
    cdef uint8_t* record = next_record(bucket, NULL)
    while record != NULL:
        if is_whole or span.first <= place_in(record, span.first >> SLOT_AT) < span.end:
            records[found] = record
            found += 1
        record = next_record(bucket, record)
    return found


cdef int collect(KeyTable table, Span span, int64_t due_ms, list keys, dict values, list times, list others) except -1:
    """Add the keys of a span to ``keys``, or else their values and times. No object made here starts the collector."""
    cdef const uint8_t* records[BUCKET_CAPACITY]
    cdef uint64_t end = span.end
    cdef Py_ssize_t at, found = records_in(table, &span, records)
    cdef bint has_times = False
    while found >= 0:
        for at in range(found):
            if records[at][2] & EXPIRES and time_in(records[at]) <= due_ms:
                continue
            if keys is not None:
                keys.append(key_in(records[at]))
                continue
            key, value = key_in(records[at]), value_in(records[at])
            expiry_ms = <object>time_in(records[at]) if records[at][2] & EXPIRES else None
            if others is not None and records[at][2] & (IS_OBJECT | HAS_LONG_KEY):
                others.append(key)
                others.append(value)
                others.append(expiry_ms)
            else:
                values[key] = value
                has_times |= records[at][2] & EXPIRES
                times.append(expiry_ms)
        span.first, span.end = span.end, end
        found = records_in(table, &span, records)
    return has_times


cdef const Node* bucket_at_rank(KeyTable table, uint32_t* rank, bint expiring) except NULL:
    if rank[0] >= (table.root.expiring if expiring else table.root.keys):
        raise IndexError(rank[0])
    return node_at_rank(&table.root, rank, expiring)


cdef const Node* slot_node(KeyTable table, Py_ssize_t slot) except NULL:
    cdef Path path
    if not 0 <= slot < SLOTS:
        raise IndexError(slot)
    return node_of_slot(&table.root, &path, slot)


@cython.final
@cython.no_gc
cdef class KeyTable:
    """Maps keys to values and expiry times."""

    def __cinit__(self):
        make_empty(&self.root)
        # With at least four children, the tree cannot reach DEPTH_MAX.
        if not 2 <= BUCKET_KEYS_MAX <= BUCKET_CAPACITY or not 4 <= CHILDREN_MAX <= 1024:
            raise ValueError("BUCKET_KEYS_MAX or CHILDREN_MAX is out of range")
        self._bucket_keys_max, self._children_max = BUCKET_KEYS_MAX, CHILDREN_MAX

    def __dealloc__(self):
        release_all_below(&self.root)
        discard(self, &self.root)

    # -- one key

    def __len__(self):
        return self.root.keys

    @property
    def expiry_count(self):
        return self.root.expiring

    def __contains__(self, bytes key):
        return seek(self, key) != NULL

    def __getitem__(self, bytes key):
        if seek(self, key) == NULL:
            raise KeyError(key)
        return value_in(self._record)

    cpdef get(self, bytes key):
        return None if seek(self, key) == NULL else value_in(self._record)

    cpdef object_at(self, bytes key):
        return <object>object_in(self._record) if seek(self, key) != NULL and self._record[2] & IS_OBJECT else None

    cpdef Py_ssize_t cost_at(self, bytes key) except? -2:
        cdef uint8_t* record = seek(self, key)
        if record == NULL:
            return -1
        if record[2] & IS_OBJECT:
            return cost_of(<object>object_in(record))
        return INTEGER_BYTES if record[2] & IS_INTEGER else short_cost(record[1])

    cpdef Py_ssize_t time_of(self, bytes key) except? -1:
        return NONE_MS if seek(self, key) == NULL else time_in(self._record)

    cpdef Py_ssize_t slot_of(self, bytes key) except -1:
        seek(self, key)
        return self._slot

    def place_of(self, bytes key):
        seek(self, key)
        return place_sought(self)

    cpdef put(self, bytes key, value):
        store(self, value, NONE_MS if seek(self, key) == NULL else time_in(self._record))

    cpdef set_time(self, bytes key, long long expiry_ms):
        cdef uint8_t[RECORD_BYTES_MAX] record
        cdef uint8_t* old = seek(self, key)
        if old == NULL:
            raise KeyError(key)
        if old[2] & EXPIRES and expiry_ms != NONE_MS:
            write_time(old, expiry_ms)
            lower_bounds(&self._path, expiry_ms)
        elif old[2] & EXPIRES or expiry_ms != NONE_MS:
            memcpy(record, old, size_of(old))
            write_time(record, expiry_ms)
            write(self, record)

    cpdef remove(self, bytes key):
        cdef uint8_t* record = seek(self, key)
        if record == NULL:
            raise KeyError(key)
        cdef Node* bucket = self._path.nodes[self._path.depth]
        cdef PyObject* value = object_in(record)
        cdef PyObject* long_key = long_key_object(record)
        count(&self._path, -1, -(record[2] & EXPIRES))
        remove_cell(bucket, self._cell - cells_of(bucket))
        retire(bucket, record)
        shrink_on(self, &self._path)
        locate(self)
        Py_XDECREF(long_key)
        Py_XDECREF(value)

    # -- prefetching

    cpdef prefetch_keys(self, keys, Py_ssize_t first, Py_ssize_t step):
        cdef Text[PREFETCHED_MAX] texts
        cdef list some = list(keys[first : first + step * PREFETCHED_MAX : step])
        cdef Py_ssize_t at, found = min(len(some), <Py_ssize_t>PREFETCHED_MAX)
        cdef bytes key
        for at in range(found):
            key = some[at]
            texts[at].size = len(key)
            texts[at].start = PyBytes_AS_STRING(key)
        self.prefetch(texts, found)

    cdef void prefetch(self, const Text* keys, Py_ssize_t found) noexcept:
        """Load up to PREFETCHED_MAX keys into the processor's cache. Each pass overlaps the misses of all of them."""
        cdef const Node* nodes[PREFETCHED_MAX]
        cdef uint8_t* records[PREFETCHED_MAX]
        cdef uint64_t[PREFETCHED_MAX] hashes, places
        cdef const Node* node
        cdef Path path
        cdef Py_ssize_t at, line
        cdef uint32_t cell, tag
        cdef bint has_branches = False
        if found < 2 or found > PREFETCHED_MAX or not self.root.keys:
            return
        for at in range(found):
            places[at] = slot_at(keys[at].start, keys[at].size)
            nodes[at] = node_of_slot(&self.root, &path, places[at])
            prefetch_address(nodes[at])
            hashes[at] = hash_at(keys[at].start, keys[at].size)
        for at in range(found):
            if is_branch(nodes[at]):
                has_branches = True
                prefetch_children(nodes[at])
                places[at] = place_from(places[at], crc32_at(keys[at].start, keys[at].size), hashes[at])
        while has_branches:
            has_branches = False
            for at in range(found):
                if is_branch(nodes[at]):
                    nodes[at] = children_of(nodes[at]) + child_for(nodes[at], SLOT_DEPTH, places[at])
                    if is_branch(nodes[at]):
                        has_branches = True
                        prefetch_children(nodes[at])
        for at in range(found):
            if nodes[at].cells:
                prefetch_address(cells_of(nodes[at]) + home_of(nodes[at], hashes[at] >> 48))
        for at in range(found):
            node, tag, records[at] = nodes[at], hashes[at] >> 48, NULL
            if not node.cells:
                continue
            cell = home_of(node, tag)
            while cells_of(node)[cell] and cells_of(node)[cell] >> 16 != tag:
                cell = after(node, cell)
            if cells_of(node)[cell]:
                records[at] = record_of(node, cells_of(node)[cell])
            # A missing key may be appended.
            for line in range(2):
                prefetch_address((records_of(node) + node.used if records[at] == NULL else records[at]) + 64 * line)
        for at in range(found):
            if records[at] != NULL and records[at][2] & IS_OBJECT:
                prefetch_address(object_in(records[at]))

    # -- many keys

    cdef Py_ssize_t read_bucket(self, Span* span, Entry* entries) noexcept:
        """Narrow a span to the first bucket in it, and list the keys in that span; -1 if there is no bucket."""
        cdef const uint8_t* records[BUCKET_CAPACITY]
        cdef Py_ssize_t at, found = records_in(self, span, records)
        for at in range(found):
            entries[at].key, entries[at].long_key = text_in(records[at]), long_key_object(records[at])
            entries[at].value, entries[at].expiry_ms = object_in(records[at]), time_in(records[at])
        return found

    cdef Py_ssize_t count_in(self, Py_ssize_t slot) noexcept:
        cdef Path path
        return node_of_slot(&self.root, &path, slot & (SLOTS - 1)).keys

    def count_in_slot(self, Py_ssize_t slot, bint expiring=False):
        cdef const Node* node = slot_node(self, slot)
        return node.expiring if expiring else node.keys

    def next_slot(self, uint64_t slot):
        cdef Span span = Span(min(slot, <uint64_t>SLOTS) << SLOT_AT, END)
        cdef bint is_whole
        return SLOTS if next_bucket(self, &span, &is_whole) == NULL else span.first >> SLOT_AT

    def advance(self, uint64_t first, uint64_t end, Py_ssize_t keys, int64_t due_ms=NONE_MS):
        cdef Span span = Span(first, end)
        cdef const Node* bucket
        cdef bint is_whole
        cdef Py_ssize_t live
        while True:
            bucket = next_bucket(self, &span, &is_whole)
            if bucket == NULL:
                return end
            live = bucket.keys - (due_in(bucket, due_ms) if bucket.earliest_ms <= due_ms else 0)
            keys -= live
            if live and keys <= 0:
                return span.end
            span.first, span.end = span.end, end

    def spans(self, uint64_t first=0, uint64_t end=END):
        cdef Span span = Span(first, end)
        cdef bint is_whole
        while next_bucket(self, &span, &is_whole) != NULL:
            yield span.first, span.end
            span.first, span.end = span.end, end

    def keys_in(self, uint64_t first, uint64_t end):
        cdef list keys = []
        collect(self, Span(first, end), NONE_MS, keys, None, None, None)
        return keys

    def entries_in(self, uint64_t first, uint64_t end, list others=None, int64_t due_ms=NONE_MS):
        cdef dict values = {}
        cdef list times = []
        return values, (times if collect(self, Span(first, end), due_ms, None, values, times, others) else None)

    def __iter__(self):
        for first, end in self.spans():
            yield from self.keys_in(first, end)

    def key_at(self, uint32_t rank, bint expiring=False):
        cdef const Node* bucket = bucket_at_rank(self, &rank, expiring)
        cdef uint8_t* record = NULL
        while True:
            record = next_record(bucket, record)
            if not expiring or record[2] & EXPIRES:
                if not rank:
                    return key_in(record)
                rank -= 1

    def keys_around(self, uint32_t rank, bint expiring=False):
        cdef list keys = []
        cdef const Node* bucket = bucket_at_rank(self, &rank, expiring)
        cdef uint8_t* record = next_record(bucket, NULL)
        while record != NULL:
            if not expiring or record[2] & EXPIRES:
                keys.append(key_in(record))
            record = next_record(bucket, record)
        return keys

    def load(self, dict values not None, list times):
        cdef Py_ssize_t at = 0, size = 0
        cdef int64_t expiry_ms
        cdef Stored stored
        cdef bytes key
        cdef bint fits = 1 < len(values) <= self._bucket_keys_max
        if times is not None and len(times) != len(values):
            raise ValueError("the numbers of keys and of expiry times differ")
        if fits:
            for key, value in values.items():
                encode(value, &stored)
                size += HEADER_BYTES + (len(key) if len(key) <= SHORT_KEY_BYTES_MAX else sizeof(LongKey)) + stored.size
                size += 8 if times is not None and times[at] is not None else 0
                at += 1
        at = 0
        try:
            for key, value in values.items():
                expiry_ms = NONE_MS if times is None or times[at] is None else times[at]
                if seek(self, key) != NULL:
                    raise ValueError("a key occurs twice")
                store(self, value, expiry_ms)
                at += 1
                # Most slots are loaded as a whole, so their bucket gets its final size at once.
                if at == 1 and fits and self._path.nodes[self._path.depth].keys == 1:
                    make_room(self, len(values) - 1, size - size_of(self._record))
        except BaseException:
            for key in values:
                if not at:
                    break
                self.remove(key)
                at -= 1
            raise

    def free(self, Py_ssize_t keys):
        cdef list objects = []
        cdef Node* bucket
        cdef uint8_t* record
        cdef Span span
        cdef bint is_whole
        self._key = None
        while keys > 0 and self.root.keys:
            span.first, span.end = 0, END
            next_bucket(self, &span, &is_whole)
            node_of_slot(&self.root, &self._path, span.first >> SLOT_AT)
            bucket = descend(&self._path, span.first, DEPTH_MAX - 1)
            record = next_record(bucket, NULL)
            while record != NULL:
                if record[2] & IS_OBJECT:
                    objects.append(<object>object_in(record))
                record = next_record(bucket, record)
            keys -= bucket.keys
            release_objects(bucket)
            bucket.used = bucket.dead = 0
            count(&self._path, -<int>bucket.keys, -<int>bucket.expiring)
            shrink_on(self, &self._path)
        return objects

    # -- expiry times

    def earliest_ms(self):
        cdef Path path
        cdef int64_t earliest_ms
        for _ in range(CORRECTIONS_MAX):
            if self.root.earliest_ms == NEVER:
                return None
            earliest_ms = earliest_in(earliest_bucket(&self.root, &path))
            correct_bounds(&path, earliest_ms)
            if earliest_ms == self.root.earliest_ms:
                break
        return None if self.root.earliest_ms == NEVER else self.root.earliest_ms

    def due(self, int64_t now_ms, Py_ssize_t limit):
        cdef list keys = []
        cdef Path path
        cdef Node* bucket
        cdef uint8_t* record
        cdef int64_t rest_ms
        cdef Py_ssize_t fruitless = 0, before
        now_ms = min(now_ms, NEVER - 1)
        try:
            # The bounds leave out the keys that are found, so that the search goes on to other buckets.
            while len(keys) < limit and fruitless - len(keys) < CORRECTIONS_MAX and self.root.earliest_ms <= now_ms:
                bucket = earliest_bucket(&self.root, &path)
                rest_ms, before = bucket.earliest_ms, len(keys)
                if rest_ms <= now_ms:
                    rest_ms, record = NEVER, next_record(bucket, NULL)
                    while record != NULL:
                        if record[2] & EXPIRES:
                            if time_in(record) <= now_ms and len(keys) < limit:
                                keys.append(key_in(record))
                            else:
                                rest_ms = min(rest_ms, time_in(record))
                        record = next_record(bucket, record)
                correct_bounds(&path, rest_ms)
                fruitless += len(keys) == before
        finally:
            for key in keys:
                record = seek(self, <bytes>key)
                lower_bounds(&self._path, time_in(record))
        return keys

    def count_due_in_slot(self, Py_ssize_t slot, int64_t now_ms):
        cdef DueCount found = DueCount(1, 0, 0, 0, 0)
        count_due_below(slot_node(self, slot), now_ms, &found)
        return found.due

    def estimate_due(self, int64_t now_ms):
        cdef DueCount found = DueCount(0, 0, 0, 0, 0)
        count_due_below(&self.root, now_ms, &found)
        found = DueCount(found.buckets // COUNTED_BUCKETS_MAX + 1, 0, 0, 0, 0)
        count_due_below(&self.root, now_ms, &found)
        return found.due * found.expiring // found.read if found.read else 0

    def depth(self):
        return depth_below(&self.root)

    def check_invariants(self):
        cdef uint32_t* cell = self._cell
        cdef uint8_t* record = self._record
        cdef Path path = self._path
        if self._key is not None:
            locate(self)
            assert cell == self._cell and record == self._record, "the last lookup is outdated"
            assert path.depth == self._path.depth, "the path of the last lookup is outdated"
            assert not memcmp(path.nodes, self._path.nodes, (path.depth + 1) * sizeof(Node*)), "a node has moved"
        assert check_below(self, &self.root, 0, Span(0, END)) == self.branch_bytes, "branch_bytes is wrong"


cdef inline void prefetch_children(const Node* branch) noexcept:
    """Prefetch the children of a branch, up to the middle one of a large branch, which a search reads first."""
    cdef size_t offset, size = branch.used * sizeof(Node)
    if size > 512:
        prefetch_address(children_of(branch) + branch.used // 2)
        return
    for offset in range(0, size, 64):
        prefetch_address(branch.data + offset)


@cython.final
cdef class Walk:
    """Hands out each place of a table once, in spans."""

    cdef readonly KeyTable table
    cdef uint64_t* _bounds  # first and end of each span that is handed out, ascending; adjacent spans are joined
    cdef Py_ssize_t _count, _room

    def __cinit__(self, KeyTable table not None):
        self.table = table

    def __dealloc__(self):
        PyMem_RawFree(self._bounds)

    @property
    def is_done(self):
        return self._count == 2 and self._bounds[0] == 0 and self._bounds[1] == END

    def is_done_with(self, uint64_t slot):
        cdef Py_ssize_t at = self._bounds_up_to(slot << SLOT_AT)
        return at % 2 == 1 and self._bounds[at] >> SLOT_AT > slot

    def take_around(self, bytes key):
        cdef Span span
        seek(self.table, key)
        cdef uint64_t place = place_sought(self.table)
        cdef Py_ssize_t at = self._bounds_up_to(place)
        if at % 2:
            return None
        span = span_around(&self.table.root, place)
        return self._take(at, span.first, span.end)

    def take_next(self, Py_ssize_t keys):
        cdef Py_ssize_t at = 2 if self._count and self._bounds[0] == 0 else 0
        cdef uint64_t first = self._bounds[1] if at else 0
        return self._take(at, first, self.table.advance(first, self._bounds[at] if at < self._count else END, keys))

    cdef Py_ssize_t _bounds_up_to(self, uint64_t place) noexcept:
        """Return how many bounds are not above a place: an odd number if it is handed out."""
        cdef Py_ssize_t low = 0, high = self._count, middle
        while low < high:
            middle = (low + high) // 2
            if self._bounds[middle] <= place:
                low = middle + 1
            else:
                high = middle
        return low

    cdef tuple _take(self, Py_ssize_t at, uint64_t first, uint64_t end):
        """Note the part of a span that lies in the gap before ``_bounds[at]``, and return it."""
        cdef uint64_t* bounds = self._bounds
        if self._count == self._room:
            bounds = <uint64_t*>PyMem_RawRealloc(bounds, (2 * self._room + 2) * sizeof(uint64_t))
            if bounds == NULL:
                raise MemoryError
            self._bounds, self._room = bounds, 2 * self._room + 2
        cdef int joins_lower = at > 0 and first <= bounds[at - 1]
        cdef int joins_upper = at < self._count and end >= bounds[at]
        if joins_lower:
            first = bounds[at - 1]
        if joins_upper:
            end = bounds[at]
        cdef tuple taken = (first, end)
        cdef Py_ssize_t rest = at + joins_upper, growth = 2 - 2 * (joins_lower + joins_upper)
        if growth:
            memmove(bounds + rest + growth, bounds + rest, (self._count - rest) * sizeof(uint64_t))
            self._count += growth
        if not joins_lower:
            bounds[at] = first
        if not joins_upper:
            bounds[rest + growth - 1] = end
        return taken
