from kvservice.grpc.call_batches cimport Submission


cdef class Caller(Submission):
    cdef object _machine, _timers
    cdef public object index
    cdef public bint is_restricted

    cpdef choose(self, database, read_mode=*)
    cpdef wrapped(self, request, args)
