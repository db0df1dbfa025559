# cython: annotation_typing=False
"""What the reply of a write adds to the digest of the state (state_machine/digest).

Replies are summed and OK counts as 0, because one node may run as a group what another runs one by one.

Guarantees: the results of every release, modulo 2^64. Hashing a long reply pauses (keyspace/pausing).
"""

from __future__ import annotations

from binascii import crc32
from collections.abc import Iterable
from typing import Final

from kvservice.keyspace.pausing import PIECE, pause
from kvservice.protocol.reply import NULL_ARRAY, OK, ErrorReply, Reply, Status

_MASK: Final = 0xFFFF_FFFF_FFFF_FFFF
_PIECE: Final = PIECE
_OF_NULL, _OF_NULL_ARRAY = crc32(repr(None).encode()), crc32(repr(NULL_ARRAY).encode())
"""Workers that poll an empty queue get these replies all the time."""


class Uncounted(list[Reply]):
    """The reply of a transaction, which the digest skips because it has the reply of each write inside already."""

    __slots__ = ()


def with_reply(total: int, reply: Reply) -> int:
    """Return a sum of 64 bits with one more reply. Hot path."""
    if type(reply) is int:
        return (total + _lowest_bits(reply)) & _MASK
    return (total + _hash_of(reply)) & _MASK


def with_replies(total: int, replies: Iterable[Reply]) -> int:
    """Return a sum of 64 bits with more replies. Hot path."""
    for reply in replies:
        total = with_reply(total, reply)
    return total


def _lowest_bits(number: int) -> int:
    return number if 0 <= number <= 0x3FFF_FFFF else number & _MASK


def _hash_of(reply: Reply) -> int:
    """Return the hash of a reply of any type; 0 for OK, and for errors, which are counted separately."""
    if isinstance(reply, bytes):
        return crc32(reply)
    if reply is None or reply is NULL_ARRAY:
        return _OF_NULL if reply is None else _OF_NULL_ARRAY
    if isinstance(reply, list):
        total = place = 0
        for element in () if isinstance(reply, Uncounted) else reply:
            place += 1  # noqa: SIM113 - a C integer
            total = (total + place * _hash_of(element)) & _MASK
            if place % _PIECE == 0:
                pause()
        return total
    if reply is OK or isinstance(reply, ErrorReply):
        return 0
    if isinstance(reply, Status):
        return 0 if reply == OK else crc32(reply.text)
    return crc32(repr(reply).encode())
