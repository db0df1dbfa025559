"""The part of collections_compiled.pyx that other compiled commands use."""

cdef object changeable(object db, bytes key, object wanted)
cdef object thresholds_of(object ctx)
