"""What compiled commands share with the way to a collection."""

cdef object changeable(object db, bytes key, object wanted)
