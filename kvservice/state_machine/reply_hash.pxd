cimport cython
from libc.stdint cimport uint64_t

cdef uint64_t _MASK, _PIECE

cpdef uint64_t with_reply(uint64_t total, reply) except? 0xDEAD
cpdef uint64_t with_replies(uint64_t total, replies) except? 0xDEAD
cdef uint64_t _lowest_bits(number) except? 0xDEAD
@cython.locals(total=uint64_t, place=uint64_t)
cdef uint64_t _hash_of(reply) except? 0xDEAD
