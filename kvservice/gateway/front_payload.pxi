# Rewrites clients' commands into the form in which the log stores them. Included by front.pyx.
# The general path has the same in ``encoded`` (commands/internal/transactions) and ``BlockedClients._send``.

cdef int put_writes(Buffer* out, const char* at, const char* end, const Bounds* bounds) except -1:
    """Append the writes among commands that ``cut`` accepts."""
    cdef Command command
    while at < end:
        cut(at, end, bounds, &command)
        if command.is_write and command.kind == TRANSACTION:
            _put_transaction(out, &command, bounds.specs)
        elif command.is_write:
            put(out, at, command.end - at)
        at = command.end
    return 0


cdef int _put_transaction(Buffer* out, const Command* whole, const Specs* specs) except -1:
    """Append a REDAN.EXEC without a watch. The array header of each command becomes an argument."""
    cdef Command inner
    cdef const char* at
    cdef Py_ssize_t count = 2, digits
    cdef bint is_growing = False
    inner.end = whole.text
    for _ in range(whole.text_size):
        count += 1 + _array_length(inner.end, &digits)
        cut_again(inner.end, whole.end, specs, &inner)
        is_growing |= specs.specs[inner.spec].deny_oom
    put_number(out, c"*", count)
    put_bulk(out, "REDAN.EXEC.GROWING", 18 if is_growing else 10)
    put_bulk(out, "", 0)
    inner.end = whole.text
    for _ in range(whole.text_size):
        at = inner.end
        _array_length(at, &digits)
        cut_again(at, whole.end, specs, &inner)
        put_number(out, c"$", digits)
        put(out, at + 1, inner.end - at - 1)
    return 0


cdef int put_select(Buffer* out, Py_ssize_t db) except -1:
    cdef char[20] digits
    put(out, "*2\r\n$6\r\nSELECT\r\n", 16)
    return put_bulk(out, digits, write_digits(db, digits))


cdef int put_wait(Buffer* out, const char* at, const Command* pop, bytes pop_name, bytes wait_name) except -1:
    """Append the REDAN.WAIT of the blocking write that begins at ``at``, with the name that its wait would store."""
    cdef Py_ssize_t digits
    put_number(out, c"*", 3 + _array_length(at, &digits))
    put_number(out, c"$", 11 + len(pop_name))
    put(out, "REDAN.WAIT.", 11)
    put(out, pop_name, len(pop_name))
    put(out, "\r\n", 2)
    put_bulk(out, wait_name, len(wait_name))
    put_bulk(out, "0", 1)
    put_bulk(out, pop_name, len(pop_name))
    return put(out, pop.text, pop.end - pop.text)


cdef Py_ssize_t _array_length(const char* header, Py_ssize_t* digits) noexcept:
    """Return the number in a valid array header, and set how many digits it has."""
    cdef Py_ssize_t length = 0
    digits[0] = 0
    while header[1 + digits[0]] != c"\r":
        length = 10 * length + header[1 + digits[0]] - c"0"
        digits[0] += 1
    return length
