# A bucket: up to BUCKET_CAPACITY records in one allocation. Included by key_table.pyx.
#
# Layout: a hash table of 32-bit cells with linear probing, and then the records, one after the other. A cell has the
# upper 16 bits of the key's hash, and the record's offset plus one; 0 is free. Those 16 bits also choose the first
# cell, so a bucket is rebuilt without hashing its keys again.
#
# New records are appended, and a record that is removed or changes its size stays behind as a dead one. A bucket that
# is full, or a quarter unused, is rebuilt with an eighth to spare.

cdef enum:
    ROOM_MAX = 0xFFFE


cdef inline uint32_t* cells_of(const Node* bucket) noexcept:
    return <uint32_t*>bucket.data


cdef inline uint8_t* records_of(const Node* bucket) noexcept:
    return bucket.data + 4 * bucket.cells


cdef inline uint8_t* record_of(const Node* bucket, uint32_t cell) noexcept:
    return records_of(bucket) + (cell & 0xFFFF) - 1


cdef inline uint32_t home_of(const Node* bucket, uint32_t tag) noexcept:
    return tag * bucket.cells >> 16


cdef inline uint32_t after(const Node* bucket, uint32_t at) noexcept:
    return at + 1 if at + 1 < bucket.cells else 0


cdef inline uint8_t* next_record(const Node* bucket, uint8_t* before) noexcept:
    """Return the live record after one, or the first one after NULL; NULL at the end."""
    cdef uint8_t* record = records_of(bucket) if before == NULL else before + size_of(before)
    cdef uint8_t* end = records_of(bucket) + bucket.used
    while record < end and record[2] & IS_DEAD:
        record += size_of(record)
    return record if record < end else NULL


cdef inline uint32_t* probe(const Node* bucket, const char* key, Py_ssize_t size, uint64_t hash) noexcept:
    """Return the cell of a key, or the free cell that it would get."""
    cdef uint32_t* cells = cells_of(bucket)
    cdef uint32_t tag = hash >> 48, at = home_of(bucket, tag)
    cdef Text stored
    while cells[at]:
        if cells[at] >> 16 == tag:
            stored = text_in(record_of(bucket, cells[at]))
            if stored.size == size and memcmp(stored.start, key, size) == 0:
                break
        at = after(bucket, at)
    return cells + at


cdef inline void add_cell(Node* bucket, uint32_t cell) noexcept:
    cdef uint32_t at = home_of(bucket, cell >> 16)
    while cells_of(bucket)[at]:
        at = after(bucket, at)
    cells_of(bucket)[at] = cell


cdef void remove_cell(Node* bucket, uint32_t gap) noexcept:
    """Free a cell, and move those up that a probe would no longer reach."""
    cdef uint32_t* cells = cells_of(bucket)
    cdef uint32_t at = after(bucket, gap), home
    while cells[at]:
        home = home_of(bucket, cells[at] >> 16)
        if not (gap < home <= at if gap < at else gap < home or home <= at):
            cells[gap], gap = cells[at], at
        at = after(bucket, at)
    cells[gap] = 0


cdef inline void retire(Node* bucket, uint8_t* record) noexcept:
    cdef uint32_t size = size_of(record)
    if record + size == records_of(bucket) + bucket.used:
        bucket.used -= size
    else:
        record[2] |= IS_DEAD
        bucket.dead += size


cdef inline bint has_room(const Node* bucket, uint32_t keys, uint32_t size) noexcept:
    """Return whether a bucket can take more keys and bytes. At least one cell stays free, which ends every probe."""
    return bucket.used + size <= bucket.room and 6 * (bucket.keys + keys) <= 5 * <uint32_t>bucket.cells


cdef inline bint is_oversized(const Node* bucket) noexcept:
    return 4 * (bucket.used - bucket.dead) + 64 < 3 * bucket.room or bucket.cells > 3 * bucket.keys + 4


cdef bint allocate(Node* bucket, uint32_t keys, uint32_t size) noexcept:
    """Make a bucket without records, for so many keys and bytes; False if there is no memory."""
    cdef uint32_t cells = keys + keys // 2 + 1
    # The C library adds 8 bytes, and rounds up to a multiple of 16.
    cdef uint32_t total = ((4 * cells + size + size // 8 + 8 + 15) & ~15u) - 8
    bucket.data = <uint8_t*>PyMem_RawMalloc(total)
    if bucket.data == NULL:
        return False
    memset(bucket.data, 0, 4 * cells)
    bucket.cells, bucket.room = cells, min(total - 4 * cells, <uint32_t>ROOM_MAX)
    bucket.used = bucket.dead = bucket.keys = bucket.expiring = 0
    bucket.earliest_ms = NEVER
    return True


cdef bint rebuild(Node* bucket, uint32_t more_keys, uint32_t more_bytes) noexcept:
    """Move the live records of a bucket or an empty node into a new allocation; False if there is no memory."""
    cdef Node new = bucket[0]
    cdef uint8_t* record = records_of(bucket) if bucket.cells else NULL
    cdef uint32_t at, cell, size
    cdef uint16_t offset
    if not allocate(&new, bucket.keys + more_keys, bucket.used - bucket.dead + more_bytes):
        return False
    if bucket.dead:
        while record < records_of(bucket) + bucket.used:
            size = size_of(record)
            if not record[2] & IS_DEAD:
                memcpy(records_of(&new) + new.used, record, size)
                # The old record now tells its cell where it has gone.
                memcpy(record, &new.used, 2)
                new.used += size
            record += size
    elif bucket.used:
        memcpy(records_of(&new), record, bucket.used)
        new.used = bucket.used
    for at in range(bucket.cells):
        cell = cells_of(bucket)[at]
        if cell:
            if bucket.dead:
                memcpy(&offset, record_of(bucket, cell), 2)
                cell = cell & 0xFFFF0000u | (offset + 1)
            add_cell(&new, cell)
    new.keys, new.expiring, new.earliest_ms = bucket.keys, bucket.expiring, bucket.earliest_ms
    PyMem_RawFree(bucket.data)
    bucket[0] = new
    return True


cdef void adopt(Node* bucket, const uint8_t* record) noexcept:
    """Copy a record from another bucket into one that has room, along with the ownership of its objects."""
    memcpy(records_of(bucket) + bucket.used, record, size_of(record))
    add_cell(bucket, hash_in(record) >> 48 << 16 | (bucket.used + 1))
    bucket.used += size_of(record)
    bucket.keys += 1
    if record[2] & EXPIRES:
        bucket.expiring += 1
        bucket.earliest_ms = min(bucket.earliest_ms, time_in(record))


cdef int compare_places(const void* left, const void* right) noexcept nogil:
    cdef uint64_t one = (<const uint64_t*>left)[0], other = (<const uint64_t*>right)[0]
    return (one > other) - (one < other)


cdef bint split_bucket(Node* bucket, Node* upper, uint64_t slot) noexcept:
    """Move the keys with the higher places into a new bucket; False, with nothing changed, if that is impossible."""
    cdef uint64_t[BUCKET_CAPACITY] places, ordered
    cdef uint8_t* records[BUCKET_CAPACITY]
    cdef uint32_t at, count = 0, half, lower_bytes = 0
    cdef Node lower = bucket[0]
    cdef uint8_t* record = next_record(bucket, NULL)
    while record != NULL:
        records[count] = record
        places[count] = ordered[count] = place_in(record, slot)
        count += 1
        record = next_record(bucket, record)
    qsort(ordered, count, sizeof(uint64_t), compare_places)
    # Keys with one place stay together. A whole bucket of them takes knowledge of the secret.
    half = count // 2
    while half and ordered[half - 1] == ordered[half]:
        half -= 1
    if not half:
        while half < count and ordered[half] == ordered[0]:
            half += 1
        if half == count:
            return False
    for at in range(count):
        lower_bytes += size_of(records[at]) if places[at] < ordered[half] else 0
    if not allocate(&lower, half, lower_bytes):
        return False
    if not allocate(upper, count - half, bucket.used - bucket.dead - lower_bytes):
        PyMem_RawFree(lower.data)
        return False
    upper.first = ordered[half]
    for at in range(count):
        adopt(&lower if places[at] < upper.first else upper, records[at])
    PyMem_RawFree(bucket.data)
    bucket[0] = lower
    return True


cdef int64_t earliest_in(const Node* bucket) noexcept:
    cdef int64_t earliest_ms = NEVER
    cdef uint8_t* record = next_record(bucket, NULL)
    while record != NULL:
        if record[2] & EXPIRES:
            earliest_ms = min(earliest_ms, time_in(record))
        record = next_record(bucket, record)
    return earliest_ms


cdef uint32_t due_in(const Node* bucket, int64_t now_ms) noexcept:
    cdef uint32_t count = 0
    cdef uint8_t* record = next_record(bucket, NULL)
    while record != NULL:
        count += record[2] & EXPIRES and time_in(record) <= now_ms
        record = next_record(bucket, record)
    return count


cdef void release_objects(const Node* bucket) noexcept:
    cdef uint8_t* record = next_record(bucket, NULL)
    while record != NULL:
        Py_XDECREF(long_key_object(record))
        Py_XDECREF(object_in(record))
        record = next_record(bucket, record)
