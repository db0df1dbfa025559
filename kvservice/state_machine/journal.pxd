cimport cython

from kvservice.keyspace.database cimport Database
from kvservice.keyspace.values cimport cost_of

cdef Py_ssize_t KEY_BYTES


@cython.final
cdef class Image:
    cdef readonly object value, expiry_ms
    cdef readonly bint is_copied


@cython.final
cdef class Journal:
    cdef readonly Py_ssize_t saved_bytes
    cdef readonly object interest
    cdef readonly list _steps
    cdef readonly dict _images
    cdef list _corrections
    cdef dict _covered
    cdef set _changed
    cdef tuple _listeners, _stand_ins
    cdef object _blocked, _databases, _flushed, _replaced, _watcher

    @cython.locals(images=dict, image=Image)
    cpdef Image save(self, Database db, bytes key)
    cpdef open(self, Database db, bytes key)
    cdef dict _begin_step(self, Database db)
    cdef _cover(self, Database db)
    cdef _add_swap(self, db, other)
    @cython.locals(db=Database, first=Database)
    cpdef enter(self)
    @cython.locals(db=Database, bytes_used=Py_ssize_t, changes=Py_ssize_t)
    cpdef withdraw(self)
    @cython.locals(db=Database)
    cdef _put_in(self)
    cdef _attach(self)
    @cython.locals(db=Database)
    cdef _set_listeners(self, tuple listeners)


cdef _exchange(Database db, other)
cdef _exchange_key(Database db, bytes key, Image image)
