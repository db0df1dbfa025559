# Measures values by the layouts of footprint.py. Included by compiled.pyx.
#
# Sizes are doubles, because the worst case of a stream's node grows with the square of its length.

cdef enum:  # footprint.Kind
    PART_FIXED = 0
    PART_LENGTH = 1
    PART_TEXT_SCORE = 2
    PART_TEXT = 3
    PART_STRING_VALUE = 4
    PART_DOCUMENT = 5
    PART_INTSET = 6
    PART_LISTPACK = 7
    PART_ZIPLIST = 8
    PART_LIST_NODE = 9
    PART_STREAM_NODE = 10
    PART_COUNTED = 11

cdef enum:
    INTEGER_TEXT_BYTES = 11  # of a string that is stored as an integer
    ZIPLIST_HEADER_BYTES = 10
    TEXT_HEAD_BYTES = 5  # of a string in the body of a stream's entry
    COMPRESSED_ID_BYTES = 16

cdef dict ZIPLIST_INTEGERS = {0xC0: 2, 0xD0: 4, 0xE0: 8, 0xF0: 3, 0xFE: 1}  # their widths, as in ziplist.py
cdef uint64_t LZF_RATIO_MAX = lzf.RATIO_MAX, LZF_BYTES_MAX = lzf.STRING_BYTES_MAX


cdef struct _Texts:
    double count
    double size
    double long_count  # those that are objects of their own


cdef inline double _shown_size(const _Element* element) noexcept:
    if element.text != NULL:
        return element.size
    return 5 if -10_000 < element.number < 100_000 else DIGITS_MAX + 1


@cython.final
cdef class Meter:
    """Measures one payload."""

    cdef bytes content
    cdef _Reader reader
    cdef double kept, passing
    cdef double string_bytes_max, expandable, one_expanded_bytes_max, key_bytes, object_bytes
    cdef double document_bytes_max, document_growth_max, entry_bytes, compressed_node_bytes_max

    def __init__(self, bytes content not None, limits):
        self.content, self.reader = content, _reader_of(content, 0)
        (
            self.string_bytes_max, self.expandable, self.one_expanded_bytes_max, self.key_bytes, self.object_bytes,
            self.document_bytes_max, self.document_growth_max, self.entry_bytes, self.compressed_node_bytes_max,
        ) = limits

    def of_value(self, tuple layout):
        """Measure the value behind the type byte."""
        try:
            self.reader.take(1)
            self.measure(layout)
        except ValueError:
            pass  # The reader fails here too.
        return int(self.kept + self.passing)

    def of_records(self, dict layouts):
        """Measure the records of keys. The opcodes are those of file.py."""
        cdef _Reader reader = self.reader
        cdef uint8_t first
        try:
            while reader.at < reader.end:
                first = reader.take(1)[0]
                if first == 0xF8:
                    reader.length()
                elif first in (0xF9, 0xFC, 0xFD):
                    reader.take(1 if first == 0xF9 else 8 if first == 0xFC else 4)
                elif first in layouts:
                    self.string(PART_TEXT, self.key_bytes)
                    self.measure(layouts[first])
                else:
                    break
        except ValueError:
            pass  # The reader fails here too.
        return int(self.kept + self.passing)

    cdef int measure(self, tuple layout) except -1:
        cdef _Reader reader = self.reader
        cdef int kind
        cdef Py_ssize_t size
        cdef uint64_t count
        cdef double before
        for part in layout:
            kind, size = (<tuple>part)[0], (<tuple>part)[1]
            if kind == PART_FIXED:
                reader.take(size)
            elif kind == PART_LENGTH:
                reader.length()
            elif kind == PART_TEXT_SCORE:
                count = reader.take(1)[0]
                reader.take(0 if count >= 254 else count)
            elif kind == PART_COUNTED:
                count = reader.length()
                while count:
                    count -= 1
                    self.measure((<tuple>part)[2])
                    self.kept += size
            elif kind == PART_LIST_NODE:
                self.string(PART_TEXT if reader.length() == PLAIN_NODE else PART_LISTPACK, size)
            else:
                before = self.kept
                self.string(kind, size)
                self.kept += (<int>(<tuple>part)[3] - 1) * (self.kept - before)
        return 0

    cdef int string(self, int kind, double each) except -1:
        cdef _Reader reader = self.reader
        cdef Py_ssize_t start = reader.at
        cdef uint64_t size = _skip_string(reader)
        if kind == PART_STRING_VALUE:
            self.kept += size if size <= self.string_bytes_max else 0
        elif kind == PART_DOCUMENT:
            self.kept += min(self.document_bytes_max, self.document_growth_max * size)
        elif reader.start[start] == 0xC3 and size > min(LZF_BYTES_MAX, LZF_RATIO_MAX * <uint64_t>(reader.at - start)):
            pass  # It is not expanded. Only its own key fails, so the records after it count.
        elif kind == PART_TEXT:
            self.kept += each + (size or INTEGER_TEXT_BYTES) + (self.object_bytes if size >= self.object_bytes else 0)
        elif kind == PART_INTSET:
            self.add_texts(_Texts(size / 2.0, 3.0 * size, 0), size, each)
        else:
            self.packed(kind, start, size, each)
        return 0

    cdef void add_texts(self, _Texts texts, double packed_size, double each) noexcept:
        self.kept += texts.size + each * texts.count + self.object_bytes * texts.long_count
        self.passing = max(self.passing, packed_size + texts.size + 2 * self.object_bytes * texts.count)

    cdef int packed(self, int kind, Py_ssize_t start, uint64_t size, double each) except -1:
        """Measure a listpack or ziplist that has just been skipped."""
        cdef bytes text
        cdef _Reader inside = None
        # An element takes two bytes at least, and the number of two bytes has up to three digits.
        cdef _Texts texts = _Texts(size / 2.0, 2.5 * size, 0)
        try:
            if self.reader.start[start] != 0xC3:
                inside = _reader_at(self.reader.start + self.reader.at - size, size)
            elif size <= min(self.expandable, self.one_expanded_bytes_max):
                self.expandable -= size
                text = _reader_of(self.content, start).string()
                inside = _reader_of(text, 0)
            if inside is not None:
                texts = self.ziplist(inside) if kind == PART_ZIPLIST else self.listpack(inside)
                if kind == PART_STREAM_NODE:
                    return self.stream_node(_reader_at(inside.start, size), texts)
        except ValueError:
            pass  # The reader accepts some unusual nodes, and builds a part of a damaged one.
        if kind != PART_STREAM_NODE:
            self.add_texts(texts, size, each)
        else:
            # As ``streams.any_node`` bounds the entries. Each may have every element.
            self.kept += 2 * texts.count * (self.entry_bytes + texts.size + TEXT_HEAD_BYTES * texts.count)
        return 0

    cdef _Texts listpack(self, _Reader reader) except *:
        cdef _Texts texts = _Texts(0, 0, 0)
        cdef _Element element
        _open_listpack(reader)
        while reader.at < reader.end:
            _take_element(reader, &element)
            texts.count += 1
            texts.size += _shown_size(&element)
            texts.long_count += _shown_size(&element) >= self.object_bytes
        return texts

    cdef _Texts ziplist(self, _Reader reader) except *:
        """The format is that of ziplist.py."""
        cdef _Texts texts = _Texts(0, 0, 0)
        cdef uint8_t first
        cdef uint64_t size
        cdef const uint8_t* more
        reader.take(ZIPLIST_HEADER_BYTES)
        while reader.at < reader.end - 1:
            if reader.take(1)[0] >= 0xFE:
                reader.take(4)
            first = reader.take(1)[0]
            if first < 0x40:
                size = first
            elif first < 0x80:
                size = (first & 0x3F) << 8 | reader.take(1)[0]
            elif first < 0xC0:
                more = reader.take(4)
                size = <uint64_t>more[0] << 24 | more[1] << 16 | more[2] << 8 | more[3]
            else:
                size = ZIPLIST_INTEGERS.get(first, 0)
            reader.take(size)
            texts.count += 1
            texts.size += size if first < 0xC0 else 3 * size + 2
            texts.long_count += size >= self.object_bytes
        return texts

    cdef int stream_node(self, _Reader reader, _Texts texts) except -1:
        """Measure a node with these elements. Raise ValueError unless it is as ``_stream_node`` expects."""
        _open_listpack(reader)
        cdef _NodeReader node = _NodeReader.__new__(_NodeReader)
        node.reader = reader
        node.number()
        node.number()
        cdef int64_t fields = node.number(), flags, own_fields
        cdef double names = _body_bytes(reader, fields), entries = 0, cost = 0, body
        node.number()
        while reader.at < reader.end:
            flags = node.number()
            node.number()
            node.number()
            if flags & ENTRY_HAS_SAME_FIELDS:
                body = names + _body_bytes(reader, fields)
            else:
                own_fields = node.number()
                body = _body_bytes(reader, own_fields) + _body_bytes(reader, own_fields)
            node.number()
            if not flags & ENTRY_DELETED:
                entries += 1
                cost += self.entry_bytes + body
        cdef double stored = cost
        if cost <= self.compressed_node_bytes_max:
            stored = min(cost, 2.0 * reader.end + COMPRESSED_ID_BYTES * entries)
        self.kept += stored + names + self.object_bytes * fields
        # Until the next nodes are read, this one is not compressed. Neither is the first.
        self.passing = max(self.passing, 3 * (cost - stored) + 2 * texts.size + 2 * self.object_bytes * texts.count)
        return 0


cdef double _body_bytes(_Reader reader, int64_t count) except -1:
    """Skip elements of a listpack, and return what they take in the body of an entry."""
    cdef _Element element
    cdef double size = 0
    if count < 1:
        raise ValueError("the number of fields is out of range")
    for _ in range(count):
        _take_element(reader, &element)
        size += TEXT_HEAD_BYTES + _shown_size(&element)
    return size
