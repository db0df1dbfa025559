cimport cython

from kvservice.commands.base.arguments cimport integer, upper
from kvservice.state_machine.context cimport Context

cpdef deadline_in(Context ctx, args, Py_ssize_t at, unit)
cpdef only_fields(args)
cdef _counted(args, Py_ssize_t at, Py_ssize_t width, invalid)


cdef class _Options:
    cdef readonly object fields

    @cython.locals(length=Py_ssize_t)
    cdef _parse(self, args, Py_ssize_t at)
    cdef _fields_at(self, args, Py_ssize_t at)
    cdef Py_ssize_t _option_at(self, args, Py_ssize_t at, bytes word) except -1


cdef class Condition(_Options):
    cdef readonly bytes word
    cdef bint _has_several

    cdef _fields_at(self, args, Py_ssize_t at)
    cdef Py_ssize_t _option_at(self, args, Py_ssize_t at, bytes word) except -1


cdef class FieldOptions(_Options):
    cdef readonly bytes expiry, field_condition, key_condition
    cdef readonly object deadline_ms
    cdef Context _ctx
    cdef bint _is_set

    cdef _fields_at(self, args, Py_ssize_t at)
    cdef Py_ssize_t _option_at(self, args, Py_ssize_t at, bytes word) except -1
