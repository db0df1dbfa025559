cdef class IdBlock:
    cdef public list ids, values  # None in a compressed block, whose class has properties of these names
    cdef public object owner, digest


cdef class IdBlocks:
    cdef public object _blocks, _firsts, _owner, _hint
    cdef public Py_ssize_t n, heap

    cdef Py_ssize_t block_of(self, object number) except -2
    cdef IdBlock owned(self, Py_ssize_t at, bint keeps_digest)


cdef Py_ssize_t count_below(list ids, object number, bint or_equal) except -1


cdef inline list ids_of(IdBlock block):
    return block.ids if block.ids is not None else (<object>block).ids


cdef inline list values_of(IdBlock block):
    return block.values if block.values is not None else (<object>block).values
