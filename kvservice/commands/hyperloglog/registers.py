"""A HyperLogLog as Redis keeps it in a string: 16,384 registers, each with the longest run of zeros that it has seen.

Layout: a head of 16 bytes, "HYLL", the encoding (0 = dense, 1 = sparse), three bytes that mean nothing, and the
estimate that Redis noted last as 64 bits, lowest byte first, whose top bit says that it is out of date. Then

    dense    registers of 6 bits, the first one in the lowest bits
    sparse   runs of equal registers: 00nnnnnn = n + 1 zeros, 01nnnnnn nnnnnnnn = n + 1 zeros,
             1vvvvvnn = n + 1 registers of v + 1

A sparse one becomes dense for good when it would take more than hll-sparse-max-bytes, or has a register above 32.
Hashing elements and raising registers are in ``registers_compiled``.

Guarantees: the same bytes as Redis after the same commands. No argument is changed.
Leaves to the caller: checking that a string is a HyperLogLog, and the flag that marks the cached estimate as stale
(``hyperloglog``).
Reference: Flajolet et al. 2007; O. Ertl, "New cardinality estimation algorithms for HyperLogLog sketches", 2017; Redis
``hyperloglog.c``; A. Appleby, MurmurHash64A.
"""

from __future__ import annotations

from binascii import a2b_base64
from collections.abc import Iterator, Sequence
from math import inf, sqrt
from typing import Final

from kvservice.keyspace.values import INT64_MIN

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
NO_REGISTERS: Final = bytes(REGISTERS)

ZEROS: Final = 0
MANY_ZEROS: Final = -1
"""The values that ``runs_of`` yields for a run of zeros, depending on whether it is encoded in one byte or two."""

LONGEST_RUN: Final = 51
"""The highest value of a register: the 50 hash bits that do not select the register, plus one."""
ALPHA: Final = 0.721347520444481703680
"""1 / (2 ln 2)."""


_DIGITS: Final = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/"
"""Base 64 splits bytes into groups of six bits as the dense encoding does, but from the other end."""


def dense(text: Text, registers: bytes) -> bytearray:
    """Return a dense string with these registers and the header of ``text``."""
    digits = registers[::-1].translate(_DIGITS + bytes(256 - len(_DIGITS)))
    return (
        bytearray(text[:ENCODING_AT] + bytes([DENSE]) + text[ENCODING_AT + 1 : HEAD_BYTES]) + a2b_base64(digits)[::-1]
    )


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


def estimated(counts: Sequence[int]) -> int:
    """Return the estimated cardinality, from the histogram of the registers."""
    z = REGISTERS * _tau((REGISTERS - counts[LONGEST_RUN]) / REGISTERS)
    for count in counts[LONGEST_RUN - 1 : 0 : -1]:
        z = (z + count) * 0.5
    z += REGISTERS * _sigma(counts[0] / REGISTERS)
    estimate = ALPHA * REGISTERS * REGISTERS / z if z else inf
    if estimate >= 1 << 63:
        return INT64_MIN  # What x86 gives on overflow. Only a forged string has such registers.
    whole = int(estimate)
    return whole + (estimate - whole >= 0.5)


def _sigma(x: float) -> float:
    """Return Ertl's function sigma, the correction for the registers that are zero."""
    if x == 1:
        return inf
    y, z, before = 1.0, x, -1.0
    while z != before:
        x *= x
        before = z
        z += x * y
        y += y
    return z


def _tau(x: float) -> float:
    """Return Ertl's function tau, the correction for the registers that have the highest value."""
    if x in (0, 1):
        return 0.0
    y, z, before = 1.0, 1 - x, -1.0
    while z != before:
        x = sqrt(x)
        before = z
        y *= 0.5
        z -= (1 - x) * (1 - x) * y
    return z / 3
