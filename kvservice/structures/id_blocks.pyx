# cython: boundscheck=False, wraparound=False, cdivision=True
"""The compiled base of ``IdMap`` (structures/id_map): finding, adding and removing single ids, and reading ranges.

Leaves to the subclass: making blocks, and copying one that is shared or has a digest (``_own``, ``_own_with_digest``).
"""

from cpython.object cimport Py_LE, Py_LT, PyObject_RichCompareBool

import google_crc32c

from kvservice.structures.packed import SharedList
from kvservice.structures.untracked import untracked

cdef enum:
    _FULL = 100

FULL = _FULL
ALL = 0xFFFFFFFF


def pair_digest(number, value):
    """Return what an id and its value add to the digest of their block."""
    return google_crc32c.value(f"({number}, {value!r})".encode())


cdef Py_ssize_t count_below(list ids, object number, bint or_equal) except -1:
    """Return how many ascending ids are below a number. The ends are tried first, because most changes are there."""
    cdef int is_below = Py_LE if or_equal else Py_LT
    cdef Py_ssize_t low = 1, high = len(ids) - 1, middle
    if high < 0 or not PyObject_RichCompareBool(ids[0], number, is_below):
        return 0
    if PyObject_RichCompareBool(ids[high], number, is_below):
        return high + 1
    while low < high:
        middle = (low + high) // 2
        if PyObject_RichCompareBool(ids[middle], number, is_below):
            low = middle + 1
        else:
            high = middle
    return low


cdef Py_ssize_t place_of(list ids, object number) except -2:
    """Return the position of an id, or -1."""
    cdef Py_ssize_t place = count_below(ids, number, False)
    return place if place < len(ids) and ids[place] == number else -1


cdef class IdBlock:
    """The fields of a block."""

    @classmethod
    def __class_getitem__(cls, _held):
        return cls

    @property
    def count(self):
        return len(self.ids)


cdef class IdBlocks:
    """Ascending ids with their values, in blocks."""

    @classmethod
    def __class_getitem__(cls, _held):
        return cls

    def __init__(self):
        untracked(self)
        self._blocks = SharedList()
        self._firsts = SharedList()  # the first id of each block
        self._owner = object()
        self._hint = (0, 0)  # the start position and index of the last block that was found by a position

    cdef Py_ssize_t block_of(self, object number) except -2:
        """Return the index of the only block that can hold an id; -1 if it is below all."""
        cdef object firsts = self._firsts
        cdef Py_ssize_t low = 0, high = len(firsts) - 1, middle
        if high < 0 or PyObject_RichCompareBool(firsts[high], number, Py_LE):
            return high
        if high > 1 and PyObject_RichCompareBool(number, firsts[1], Py_LT):
            high = 1
        while low < high:
            middle = (low + high) // 2
            if PyObject_RichCompareBool(firsts[middle], number, Py_LE):
                low = middle + 1
            else:
                high = middle
        return low - 1

    cdef IdBlock owned(self, Py_ssize_t at, bint keeps_digest):
        """Return a block for changing it."""
        cdef IdBlock block = self._blocks[at]
        if block.owner is self._owner and block.digest is None:
            return block
        return self._own_with_digest(at) if keeps_digest else self._own(at)

    def __len__(self):
        return self.n

    def __contains__(self, number):
        cdef Py_ssize_t at = self.block_of(number)
        return at >= 0 and place_of(ids_of(self._blocks[at]), number) >= 0

    @property
    def first(self):
        return self._firsts[0] if len(self._firsts) else None

    @property
    def last(self):
        cdef Py_ssize_t count = len(self._blocks)
        if not count:
            return None
        cdef list ids = ids_of(self._blocks[count - 1])
        return ids[len(ids) - 1] if ids else None

    def get(self, number):
        cdef Py_ssize_t at = self.block_of(number), place
        if at < 0:
            return None
        block = self._blocks[at]
        place = place_of(ids_of(block), number)
        return None if place < 0 else values_of(block)[place]

    def put(self, number, value):
        cdef Py_ssize_t at = self.block_of(number), place
        if at < 0:
            if not len(self._blocks) or len(ids_of(self._blocks[0])) >= _FULL:
                self._begin(0, [number], value)
                return True
            at = 0
        cdef IdBlock block = self.owned(at, True)
        cdef list ids = block.ids
        place = count_below(ids, number, False)
        if place < len(ids) and ids[place] == number:
            if block.digest is not None:
                block.digest += pair_digest(number, value) - pair_digest(number, block.values[place])
            block.values[place] = value
            return False
        if len(ids) >= _FULL:
            if place == len(ids):
                # Start a new block instead of splitting, so that ascending ids leave full blocks.
                self._begin(at + 1, [number], value)
                return True
            self._split(at)
            return self.put(number, value)
        ids.insert(place, number)
        block.values.insert(place, value)
        if block.digest is not None:
            block.digest += pair_digest(number, value)
        if place == 0:
            self._firsts[at] = number
        self.n += 1
        self._hint = (0, 0)
        return True

    def put_above(self, list numbers not None, value):
        cdef Py_ssize_t last = len(self._blocks) - 1, start = 0, place
        cdef list ids, values
        cdef IdBlock block
        if last >= 0 and len(ids_of(self._blocks[last])) < _FULL:
            block = self.owned(last, False)
            ids, values = block.ids, block.values
            start = min(len(numbers), _FULL - len(ids))
            for place in range(start):
                ids.append(numbers[place])
                values.append(value)
            self.n += start
            self._hint = (0, 0)
        while start < len(numbers):
            self._begin(len(self._blocks), numbers[start : start + _FULL], value)
            start += _FULL

    def pop(self, number):
        cdef Py_ssize_t at = self.block_of(number)
        cdef Py_ssize_t place = -1 if at < 0 else place_of(ids_of(self._blocks[at]), number)
        if place < 0:
            return None
        cdef IdBlock block = self.owned(at, True)
        cdef list ids = block.ids
        del ids[place]
        value = block.values.pop(place)
        if block.digest is not None:
            block.digest -= pair_digest(number, value)
        if not ids:
            del self._blocks[at], self._firsts[at]
        elif place == 0:
            self._firsts[at] = ids[0]
        self.n -= 1
        self._hint = (0, 0)
        return value

    def between(self, first, last, count=ALL):
        cdef list found = [], ids, values
        cdef Py_ssize_t at = max(0, self.block_of(first)), most = min(count, self.n), start, place
        while len(found) < most and at < len(self._blocks) and self._firsts[at] <= last:
            block = self._blocks[at]
            ids, values = ids_of(block), values_of(block)
            start = count_below(ids, first, False)
            for place in range(start, min(count_below(ids, last, True), start + most - len(found))):
                found.append((ids[place], values[place]))
            at += 1
        return found
