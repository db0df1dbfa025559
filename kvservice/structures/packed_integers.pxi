# Small sets of integers. Included by packed.pyx.
#
# A set that has had only integers, and at most INTEGERS_MAX of them, stays small: it has its digest, and then the numbers
# in the order of their positions, all as wide as the widest needs. They are spelled when they are read. The form does
# not show: it is independent of ``encoding``, and may differ between nodes.

cdef enum:
    INTEGERS_MAX = 512  # the default of set-max-intset-entries; searching so many takes about as long as an index
    DIGEST_BYTES = 4
    SPELLED = 24  # a buffer size that fits any integer as a row

cdef inline uint32_t integer_width(Rows t) noexcept:
    return (t.flags & INTEGERS) >> 4

cdef inline uint8_t *integers_in(Rows t) noexcept:
    return <uint8_t *>t.data + DIGEST_BYTES

cdef inline int64_t load_integer(const uint8_t *integers, uint32_t size, uint32_t at) noexcept:
    cdef int16_t short_one
    cdef int32_t middle_one
    cdef int64_t long_one
    if size == 2:
        memcpy(&short_one, integers + at * 2, 2)
        return short_one
    if size == 4:
        memcpy(&middle_one, integers + at * 4, 4)
        return middle_one
    memcpy(&long_one, integers + at * 8, 8)
    return long_one

cdef inline void store_integer(uint8_t *integers, uint32_t size, uint32_t at, int64_t number) noexcept:
    cdef int16_t short_one = <int16_t>number
    cdef int32_t middle_one = <int32_t>number
    if size == 2:
        memcpy(integers + at * 2, &short_one, 2)
    elif size == 4:
        memcpy(integers + at * 4, &middle_one, 4)
    else:
        memcpy(integers + at * 8, &number, 8)

cdef inline int64_t integer_at(Rows t, uint32_t at) noexcept:
    return load_integer(integers_in(t), integer_width(t), at)

cdef uint8_t *spelled(int64_t number, uint8_t *spare) noexcept:
    """Return a number as a row, which lies in the SPELLED bytes of ``spare``."""
    cdef char *end = <char *>spare + SPELLED
    cdef char *first = digits_before(end, 0 - <uint64_t>number if number < 0 else <uint64_t>number)
    if number < 0:
        first -= 1
        first[0] = c"-"
    first -= 1
    first[0] = end - first - 1
    return <uint8_t *>first

cdef inline uint8_t *next_member(Rows t, uint32_t at, uint8_t *before, uint8_t *spare) noexcept:
    """Do what ``next_row`` does, for reading a table that may have integers. Those are spelled in ``spare``."""
    return spelled(integer_at(t, at), spare) if t.flags & INTEGERS else next_row(t, at, before)

cdef int64_t find_integer(Rows t, const char *s, size_t n) noexcept:
    """Return the position of a member, or -1."""
    cdef long long number = 0
    cdef uint8_t *integers = integers_in(t)
    cdef uint32_t size = integer_width(t), at = 0
    cdef void *found
    if not spells_integer(s, n, &number):
        return -1
    while at < t.n:
        # The C library compares many items at once. It is asked for the lowest byte, or the lowest four.
        if size == 2:
            found = memchr(integers + at * size, <uint8_t>number, (t.n - at) * size)
        else:
            found = wmemchr(<wchar_t *>(integers + at * size), <wchar_t>number, (t.n - at) * size / sizeof(wchar_t))
        if found == NULL:
            break
        at = <uint32_t>(<uint8_t *>found - integers) / size
        if load_integer(integers, size, at) == number:
            return at
        at += 1
    return -1

cdef inline bint takes_integer(Rows t, const uint8_t *new, long long *number) noexcept:
    """Return whether a table stores a new row as an integer, and store that in ``number``."""
    if t.n >= INTEGERS_MAX or not t.flags & INTEGERS and (t.n or t.flags & (PAIRS | IS_LARGE)):
        return False
    return new[0] != LONG and spells_integer(<const char *>new + 1, new[0], number)

cdef void append_integer(Rows t, int64_t number) noexcept:
    cdef uint32_t was = integer_width(t), at = t.n
    cdef uint32_t size = max(was, 2u if number == <int16_t>number else 4u if number == <int32_t>number else 8u)
    set_used(t, DIGEST_BYTES + (t.n + 1) * size)
    while size > was and at:
        at -= 1
        store_integer(integers_in(t), size, at, load_integer(integers_in(t), was, at))
    store_integer(integers_in(t), size, t.n, number)
    t.flags = size << 4  # Without HAS_LONGS, which a set that was emptied may have.
    t.n += 1
