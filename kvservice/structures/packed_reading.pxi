# Reads a range of a collection, as Python objects or straight as RESP. Included by packed.pyx.

cdef enum:  # what a ``Sink`` makes; 2 and 3 are the versions of RESP
    FLAT = 4  # a list
    PAIRED = 5  # a list of tuples
    MAPPED = 6  # a dict

cdef enum:
    FRAME_BYTES = 96  # more than RESP needs for a row, apart from its strings
    WHOLE_BYTES_MAX = 1024 * 1024  # a larger reply is not copied at once: its connection encodes it in slices

cdef struct Sink:
    PyObject *target
    int form
    bint names, values, is_scored


@cython.final
@cython.freelist(1)
cdef class Resp:
    """Elements that are encoded as RESP."""

    def __dealloc__(self):
        PyMem_Free(self.text)

    def parts(self, kind, size_t size):
        """Return the text in parts of up to ``size`` bytes, of a subclass of bytes."""
        cdef size_t at = 0
        cdef list found = []
        while at < self.size:
            found.append(kind(self.text[at : min(at + size, self.size)]))
            at += size
        return found


cpdef fill(target, value, uint32_t first, uint32_t count, bint names, bint values, bint backwards):
    """Append a range of a collection to a list, or put it into a dict; return that."""
    if not isinstance(target, (list, dict)) or isinstance(target, dict) and not (names and values):
        raise TypeError("elements go into a list, and pairs into a list or a dict")
    cdef Sink sink = sink_for(target, MAPPED if isinstance(target, dict) else FLAT, value, names, values)
    read_range(&sink, value, first, count, backwards)
    return target


cpdef Resp resp_of(
    value, uint32_t first, uint32_t count, bint names, bint values, bint backwards, int protocol, bint is_whole
):
    """Encode a range of a collection. A whole reply has a header, and is None if it is too large."""
    cdef Resp resp = Resp.__new__(Resp)
    cdef Sink sink = sink_for(resp, 3 if protocol == 3 else 2, value, names, values)
    cdef uint32_t size = len(value)
    cdef bint are_pairs = names and values
    cdef char mark = c"*"
    count = min(count, size - first) if first < size else 0
    resp.size_max = WHOLE_BYTES_MAX if is_whole else SIZE_MAX
    resp.room = 2 * FRAME_BYTES + 32 * min(count, 1024u)
    resp.text = <char *>checked(PyMem_Malloc(resp.room))
    if is_whole:
        if protocol == 3 and not sink.is_scored:
            mark = c"%" if are_pairs else c"~" if type(value) is Set else c"*"
        resp.size = put_head(resp.text, mark, <size_t>count << (are_pairs and protocol != 3)) - resp.text
    read_range(&sink, value, first, count, backwards)
    return resp if resp.size_max else None


cdef inline Sink sink_for(target, int form, value, bint names, bint values) except *:
    if values and not (isinstance(value, Table) and (<Table>value).flags & PAIRS):
        raise TypeError("only hashes and sorted sets have values")
    return Sink(<PyObject *>target, form, names, values, isinstance(value, Scores))

cdef int read_range(Sink *sink, value, uint32_t first, uint32_t count, bint backwards) except -1:
    if type(value) is SortedSet:
        return read_ranks(sink, <SortedSet>value, first, count, backwards)
    if type(value) is List:
        return read_list(sink, <List>value, first, count)
    if type(value) is Set and (<Set>value).encoding == 0:
        return read_numbers(sink, <Set>value, first, count)
    return read_rows(sink, <Table?>value, first, count)

cdef list listed(int form, value, uint32_t first, uint32_t count, bint by_rank):
    """Return a range with tuples for pairs, or with the names alone if ``form`` is FLAT."""
    cdef list found = []
    cdef Sink sink = sink_for(found, form, value, True, form == PAIRED)
    if by_rank:
        read_ranks(&sink, <SortedSet>value, first, count, False)
    elif isinstance(value, List):
        read_list(&sink, <List>value, first, count)
    else:
        read_rows(&sink, <Table>value, first, count)
    return found

# -- the order of the rows ---------------------------------------------------------------------------------------------

cdef int read_list(Sink *sink, List t, uint32_t first, uint32_t count) except -1:
    cdef uint32_t i, p, left = min(count, t.n - first) if first < t.n else 0
    cdef Run run
    if left:
        i = locate(t, first, &p)
        while left:
            run = run_at(t, i)
            while left and p < run.used:
                emit(sink, run.texts + p)
                p += width(run.texts + p)
                left -= 1
            i, p = i + 1, 0
    return 0

cdef int read_rows(Sink *sink, Table t, uint32_t first, uint32_t count) except -1:
    cdef uint8_t spare[SPELLED]
    cdef uint32_t at
    cdef uint8_t *p = NULL
    for at in range(first, min(t.n, first + <uint64_t>count)):
        p = next_member(t, at, p, spare)
        emit(sink, p)
    return 0

cdef struct Numbered:
    long long number
    uint8_t *text  # NULL if the set stores the number

cdef int compare_numbers(const void *left, const void *right) noexcept nogil:
    return ((<Numbered *>left).number > (<Numbered *>right).number) * 2 - 1

cdef int read_numbers(Sink *sink, Set t, uint32_t first, uint32_t count) except -1:
    """Read a set of integers in ascending order."""
    cdef Numbered *numbers = <Numbered *>checked(PyMem_Calloc(t.n + 1, sizeof(Numbered)))
    cdef uint8_t *p = NULL
    cdef uint8_t spare[SPELLED]
    cdef const char *s
    cdef size_t n
    cdef uint32_t at
    cdef bint is_ascending = True
    for at in range(t.n):
        if t.flags & INTEGERS:
            numbers[at].number = integer_at(t, at)
        else:
            p = numbers[at].text = next_row(t, at, p)
            s = start(p, &n)
            spells_integer(s, n, &numbers[at].number)
        is_ascending &= at == 0 or numbers[at - 1].number < numbers[at].number
    if not is_ascending:
        qsort(numbers, t.n, sizeof(Numbered), compare_numbers)
    try:
        for at in range(first, min(t.n, first + <uint64_t>count)):
            emit(sink, numbers[at].text if numbers[at].text else spelled(numbers[at].number, spare))
    finally:
        PyMem_Free(numbers)
    return 0

cdef int read_ranks(Sink *sink, SortedSet t, uint32_t first, uint32_t count, bint backwards) except -1:
    cdef uint8_t space[ROW]
    cdef int64_t end = min(t.n, first + <uint64_t>count)
    cdef Node *root = order_of(t, <Node *>space)
    if backwards:
        return read_node(sink, t, root, t.n - end, <int64_t>t.n - first, True)
    return read_node(sink, t, root, first, end, False)

cdef int read_node(Sink *sink, SortedSet t, Node *d, int64_t first, int64_t end, bint backwards) except -1:
    """Read a range of the members below a node, counted from its last one if ``backwards``."""
    cdef int64_t i
    cdef uint32_t before = 0
    cdef uint8_t *p = NULL
    cdef Item *x
    if d.level == 0:
        for i in range(max(first, 0), min(end, d.n)):
            x = item(d, d.n - 1 - i if backwards else i)
            # Members with times as scores lie in the order of their ranks.
            p, before = next_row(t, x.pos, p if x.pos == before + 1 else NULL), x.pos
            emit(sink, p)
        return 0
    for i in range(d.n):
        if end <= 0:
            break
        x = item(d, d.n - 1 - i if backwards else i)
        if first < x.count:
            read_node(sink, t, x.child, first, end, backwards)
        first, end = first - x.count, end - x.count
    return 0

# -- one row -----------------------------------------------------------------------------------------------------------

cdef int emit(Sink *sink, const uint8_t *p) except -1:
    if sink.form < FLAT:
        return encode_row(sink, <Resp>sink.target, p)
    if not sink.values:
        return PyList_Append(<object>sink.target, taken(p))
    value = <object>score_in(p) if sink.is_scored else taken(p + width(p))
    if sink.form == MAPPED:
        return PyDict_SetItem(<object>sink.target, taken(p), value)
    if sink.form == PAIRED:
        return PyList_Append(<object>sink.target, (taken(p), value))
    if sink.names:
        PyList_Append(<object>sink.target, taken(p))
    return PyList_Append(<object>sink.target, value)

cdef inline int encode_row(Sink *sink, Resp resp, const uint8_t *p) except -1:
    cdef char[DOUBLE_BYTES_MAX] score
    cdef const char *name = NULL
    cdef const char *value = NULL
    cdef size_t name_size = 0, value_size = 0, need
    cdef char *out
    if sink.names:
        name = start(p, &name_size)
    if sink.values and sink.is_scored:
        value, value_size = score, write_double(score, score_in(p))
    elif sink.values:
        value = start(p + width(p), &value_size)
    need = resp.size + name_size + value_size + FRAME_BYTES
    if need > resp.size_max:
        resp.size_max = 0
        return 0
    if need > resp.room:
        resp.room = max(need, 2 * resp.room)
        resp.text = <char *>checked(PyMem_Realloc(resp.text, resp.room))
    out = resp.text + resp.size
    cdef bint is_double = sink.values and sink.is_scored and sink.form == 3
    if sink.names:
        out = put_line(put_head(put_head(out, c"*", 2) if is_double else out, c"$", name_size), name, name_size)
    if is_double:
        out[0] = c","
        out = put_line(out + 1, value, value_size)
    elif sink.values:
        out = put_line(put_head(out, c"$", value_size), value, value_size)
    resp.size = out - resp.text
    return 0

cdef inline char *put_head(char *out, char mark, size_t number) noexcept:
    """Write a type byte, a number and CRLF; return the end of the output."""
    out[0] = mark
    if number < 10:
        out[1] = c"0" + number
        out += 2
    elif number < 100:
        out[1], out[2] = c"0" + number / 10, c"0" + number % 10
        out += 3
    else:
        out += 1 + write_whole(out + 1, number)
    memcpy(out, "\r\n", 2)
    return out + 2

cdef inline char *put_line(char *out, const char *text, size_t size) noexcept:
    memcpy(out, text, size)
    memcpy(out + size, "\r\n", 2)
    return out + size + 2
