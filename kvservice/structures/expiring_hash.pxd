from kvservice.structures.packed cimport TimedFields

cdef class ExpiringHash(TimedFields):
    pass
