# cython: boundscheck=False, wraparound=False, cdivision=True, initializedcheck=False
"""Hashes the reply of a write for the digest, quickly for replies with many strings such as those of XREADGROUP.

Guarantees: the same lowest 64 bits as ``_sum_of`` in digest.py, which handles every type. The digest uses no others.
"""

from binascii import crc32

from cpython.bytes cimport PyBytes_CheckExact
from cpython.list cimport PyList_CheckExact
from cpython.long cimport PyLong_AsUnsignedLongLongMask
from libc.stdint cimport uint64_t

from kvservice.keyspace.pausing import PIECE, pause
from kvservice.protocol.reply import MapReply

cdef uint64_t _piece = PIECE


cpdef uint64_t sum_of(object reply, object general) except? 0:
    """Return the hash of a reply; ``general`` hashes everything but strings, scores, lists and maps."""
    cdef uint64_t total = 0, place = 0
    if PyBytes_CheckExact(reply):
        return crc32(reply)
    if type(reply) is float:
        return crc32(repr(reply).encode())
    if not PyList_CheckExact(reply) and type(reply) is not MapReply:
        return PyLong_AsUnsignedLongLongMask(general(reply))
    for one in <list>reply:
        place += 1
        total += place * sum_of(one, general)
        if place % _piece == 0:
            pause()
    return total
