from kvservice.structures.packed cimport Hash, SortedSet, remove_member, value_of

cdef SortedSet _deadlines_of(value)
