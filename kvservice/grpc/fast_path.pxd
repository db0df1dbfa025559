cimport cython

from kvservice.grpc.call_batches cimport CallBatches
from kvservice.grpc.steps cimport Caller


@cython.final
cdef class BatchedMethod:
    cdef object declared, declare, encode, decoder, parse, stats
    cdef Py_ssize_t begun, succeeded


@cython.final
cdef class Credentials:
    cdef object client, rules
    cdef bint is_restricted


@cython.final
cdef class FastPath:
    cdef public object server, backend, gate
    cdef public CallBatches batches
    cdef Py_ssize_t message_bytes_max, _begun_bytes, _succeeded_bytes
    cdef object _timers, _rules, _header, _header_index, _succeeded_since_ns
    cdef list _begun, _succeeded
    cdef bint _is_taking

    cdef header_at(self, index)
    cdef count_begun(self, BatchedMethod method, Py_ssize_t size_bytes)
    cdef count_success(self, BatchedMethod method, Py_ssize_t size_bytes, started_ns)
    @cython.locals(method=BatchedMethod)
    cdef _record_begun(self)
    @cython.locals(method=BatchedMethod)
    cdef _record_successes(self)


cdef class BatchedCall(Caller):
    cdef object _call, _started_ns, _steps
    cdef FastPath _fast_path
    cdef BatchedMethod _method
    cdef Py_ssize_t _size_bytes, _decoded_bytes
    cdef bint _is_counted

    @cython.locals(size_bytes=Py_ssize_t)
    cdef bint begin(self, FastPath fast_path, call, BatchedMethod method, started_ns) except -1
    @cython.locals(size_bytes=Py_ssize_t)
    cpdef answer(self, reply, index)
    cdef bint _reserve(self, gate, BatchedMethod method, raw) except -1
    cdef _respond(self, fields)
    cdef _release(self)
