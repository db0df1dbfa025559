# Reads the nodes of streams. Included by compiled.pyx.
#
# It reads only a node that every feature level accepts, and whose numbers are encoded as integers. Any other is left to
# ``streams.any_node``, so that one function decides what is refused.

cdef enum:
    ENTRY_DELETED = 1
    ENTRY_HAS_SAME_FIELDS = 2


@cython.final
cdef class _NodeReader:
    """A cursor in a listpack that makes no object of a number. It raises ValueError for an unexpected element."""

    cdef _Reader reader
    cdef Py_ssize_t count  # elements read so far
    cdef Py_ssize_t size  # what they take in their shortest encoding, which a payload need not use

    cdef int64_t number(self) except? -1:
        cdef _Element element
        _take_element(self.reader, &element)
        if element.text != NULL:
            raise ValueError("the element is not encoded as an integer")
        self.count += 1
        self.size += integer_element_bytes(element.number)
        return element.number

    cdef bytes text(self):
        cdef _Element element
        _take_element(self.reader, &element)
        cdef bytes text = _text_of(&element)
        self.count += 1
        self.size += element_bytes(PyBytes_AS_STRING(text), PyBytes_GET_SIZE(text))
        return text

    cdef list counted_texts(self, int texts_per_field):
        """Read a number of fields, and so many texts for each."""
        cdef int64_t count = self.number()
        if not 1 <= count <= self.reader.end - self.reader.at:
            raise ValueError("the number of fields is out of range")
        cdef list texts = []
        for _ in range(count * texts_per_field):
            texts.append(self.text())
        return texts


cdef inline bint _is_before(Id one, Id other) noexcept:
    if one.milliseconds != other.milliseconds:
        return one.milliseconds < other.milliseconds
    return one.sequence < other.sequence


def stream_node(first_id, bytes listpack not None):
    """Return a node's ids, bodies, fields, last id, number of deleted entries and size as a listpack, or None."""
    try:
        return _stream_node(id_of(first_id), _reader_of(listpack, 0))
    except ValueError:
        return None


cdef tuple _stream_node(Id first, _Reader reader):
    cdef Py_ssize_t element_count = _open_listpack(reader), deleted_found = 0, entry_start, entry_elements, field
    cdef _NodeReader node = _NodeReader.__new__(_NodeReader)
    node.reader = reader
    cdef int64_t count = node.number()
    cdef int64_t deleted = node.number()
    cdef list fields = node.counted_texts(1)
    node.number()  # the end of the fields
    cdef list ids = [], bodies = [], entry
    # One list serves all entries with the node's fields, because only the packed body is kept.
    cdef list with_same_fields = [text for text in fields for _ in range(2)]
    cdef Id last = first, last_live = first
    cdef int64_t flags
    while reader.at < reader.end:
        entry_start = node.count
        flags = node.number()
        # Each part wraps around by itself, as in Redis.
        last.milliseconds = first.milliseconds + <uint64_t>node.number()
        last.sequence = first.sequence + <uint64_t>node.number()
        if flags & ENTRY_HAS_SAME_FIELDS:
            entry = with_same_fields
            for field in range(len(fields)):
                entry[2 * field + 1] = node.text()
        else:
            entry = node.counted_texts(2)
        entry_elements = node.count - entry_start
        if node.number() != entry_elements:
            return None
        if flags & ENTRY_DELETED:
            deleted_found += 1
            continue
        if ids and not _is_before(last_live, last):
            return None
        last_live = last
        ids.append(number_of(last))
        bodies.append(packed_entry(entry))
    _check_element_count(element_count, node.count)
    if not ids or len(ids) != count or deleted_found != deleted:
        return None
    return ids, bodies, fields, number_of(last), deleted, HEADER_BYTES + node.size + 1
