# Lets compiled code reach an attribute in ``__slots__`` by its offset. Cython would look its name up on every access.

cimport cython
from cpython.ref cimport PyObject, Py_INCREF, Py_XDECREF

from types import MemberDescriptorType

cdef extern from "structmember.h":
    """
    #define offset_of_member(descriptor) (((PyMemberDescrObject *)(descriptor))->d_member->offset)
    """
    Py_ssize_t offset_of_member(object descriptor)


@cython.final
cdef class Field:
    """One attribute of a class. For an object of any other class, the methods are ``getattr`` and ``setattr``."""

    cdef object kind, name
    cdef Py_ssize_t offset

    def __cinit__(self, kind, name):
        descriptor = getattr(kind, name)
        self.name = name
        # A compiled class has no such descriptors.
        if type(descriptor) is MemberDescriptorType:
            self.kind, self.offset = kind, offset_of_member(descriptor)

    cdef inline object of(self, object owner):
        cdef PyObject** place = <PyObject**>(<char*><PyObject*>owner + self.offset)
        return <object>place[0] if type(owner) is self.kind and place[0] != NULL else getattr(owner, self.name)

    cdef inline int add(self, object owner, object amount) except -1:
        cdef PyObject** place = <PyObject**>(<char*><PyObject*>owner + self.offset)
        total = self.of(owner) + amount
        if type(owner) is not self.kind:
            setattr(owner, self.name, total)
            return 0
        cdef PyObject* before = place[0]
        Py_INCREF(total)
        place[0] = <PyObject*>total
        Py_XDECREF(before)
        return 0
