from kvservice.structures.packed cimport Hash, SortedSet

cdef SortedSet _deadlines_of(value)
