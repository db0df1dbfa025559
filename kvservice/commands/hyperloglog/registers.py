"""A HyperLogLog as Redis keeps it in a string: 16,384 registers, each with the longest run of zeros that it has seen.

Layout: a head of 16 bytes, "HYLL", the encoding (0 = dense, 1 = sparse), three bytes that mean nothing, and the
estimate that Redis noted last as 64 bits, lowest byte first, whose top bit says that it is out of date. Then

    dense    registers of 6 bits, the first one in the lowest bits
    sparse   runs of equal registers: 00nnnnnn = n + 1 zeros, 01nnnnnn nnnnnnnn = n + 1 zeros,
             1vvvvvnn = n + 1 registers of v + 1

A sparse one becomes dense for good when it would take more than hll-sparse-max-bytes, or has a register above 32.
Hashing elements, raising registers and estimating are in ``registers_compiled``.

Guarantees: the same bytes as Redis after the same commands. No argument is changed.
Leaves to the caller: checking that a string is a HyperLogLog, and the flag that marks the cached estimate as stale
(``hyperloglog``).
Reference: Flajolet et al. 2007; O. Ertl, "New cardinality estimation algorithms for HyperLogLog sketches", 2017; Redis
``hyperloglog.c``; A. Appleby, MurmurHash64A.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

Text = bytes | bytearray

REGISTERS: Final = 1 << 14
HEAD_BYTES: Final = 16
DENSE_BYTES: Final = HEAD_BYTES + REGISTERS * 6 // 8
ENCODING_AT: Final = 4
DENSE: Final = 0
SPARSE: Final = 1
OUT_OF_DATE_AT: Final = HEAD_BYTES - 1
OUT_OF_DATE: Final = 0x80
MAGIC: Final = b"HYLL"
EMPTY: Final = MAGIC + bytes([SPARSE]) + bytes(11) + b"\x7f\xff"
"""An empty HyperLogLog."""

ZEROS: Final = 0
MANY_ZEROS: Final = -1
"""The values that ``runs_of`` yields for a run of zeros, depending on whether it is encoded in one byte or two."""


def runs_of(text: Text) -> Iterator[tuple[int, int]]:
    """Yield the runs of a sparse string: their value, ``ZEROS`` or ``MANY_ZEROS``, and their length."""
    at, end = HEAD_BYTES, len(text)
    while at < end:
        byte = text[at]
        at += 1
        if byte & 0x80:
            yield (byte >> 2 & 31) + 1, (byte & 3) + 1
        elif byte & 0x40:
            # If the string ends in the middle of this opcode, the missing byte counts as zero.
            yield MANY_ZEROS, ((byte & 63) << 8 | (text[at] if at < end else 0)) + 1
            at += 1
        else:
            yield ZEROS, byte + 1
