"""A HyperLogLog as Redis keeps it in a string: 16,384 registers, each with the longest run of zeros that it has seen.

Layout: a head of 16 bytes, "HYLL", the encoding (0 = dense, 1 = sparse), three bytes that mean nothing, and the
estimate that Redis noted last as 64 bits, lowest byte first, whose top bit says that it is out of date. Then

    dense    registers of 6 bits, the first one in the lowest bits
    sparse   runs of equal registers: 00nnnnnn = n + 1 zeros, 01nnnnnn nnnnnnnn = n + 1 zeros,
             1vvvvvnn = n + 1 registers of v + 1

A sparse one becomes dense for good when it would take more than hll-sparse-max-bytes, or has a register above 32.

Guarantees: the same bytes as Redis after the same commands. No argument is changed. The compiled module does the same.
Leaves to the caller: checking that a string is a HyperLogLog, and the flag that marks the cached estimate as stale
(``hyperloglog``).
Reference: Flajolet et al. 2007; O. Ertl, "New cardinality estimation algorithms for HyperLogLog sketches", 2017; Redis
``hyperloglog.c``; A. Appleby, MurmurHash64A.
"""

from __future__ import annotations

from binascii import a2b_base64, b2a_base64
from bisect import bisect_right
from collections.abc import Iterator, Sequence
from itertools import chain, pairwise
from math import inf, sqrt
from struct import unpack_from
from typing import TYPE_CHECKING, Final

from kvservice.keyspace.values import INT64_MIN
from persistence.compiled import load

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

SPARSE_VALUE_MAX: Final = 32
SPARSE_RUN_MAX: Final = 4
SHORT_ZEROS_MAX: Final = 64
MERGED_RUNS: Final = 5
"""After a change, this many runs are checked for neighbours that can be merged."""
ZEROS: Final = 0
MANY_ZEROS: Final = -1
"""The values that ``runs_of`` yields for a run of zeros, depending on whether it is encoded in one byte or two."""

LONGEST_RUN: Final = 51
"""The highest value of a register: the 50 hash bits that do not select the register, plus one."""
ALPHA: Final = 0.721347520444481703680
"""1 / (2 ln 2)."""

_HASH_SEED: Final = 0xADC83B19
_HASH_FACTOR: Final = 0xC6A4A7935BD1E995
_HASH_SHIFT: Final = 47
_64_BITS: Final = (1 << 64) - 1
_TOP_BITS: Final = int.from_bytes(b"\x80" * REGISTERS, "little")

_DIGITS: Final = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/"
"""Base 64 splits bytes into groups of six bits as the dense encoding does, but from the other end."""
_VALUES_OF_DIGITS: Final = bytes.maketrans(_DIGITS, bytes(range(64)))


def register_of(element: bytes) -> tuple[int, int]:
    """Return the register that an element maps to, and the value that it contributes."""
    size = len(element)
    hashed = _HASH_SEED ^ (size * _HASH_FACTOR & _64_BITS)
    for word in unpack_from(f"<{size // 8}Q", element):
        mixed = word * _HASH_FACTOR & _64_BITS
        mixed = (mixed ^ mixed >> _HASH_SHIFT) * _HASH_FACTOR & _64_BITS
        hashed = (hashed ^ mixed) * _HASH_FACTOR & _64_BITS
    if size % 8:
        hashed = (hashed ^ int.from_bytes(element[size & -8 :], "little")) * _HASH_FACTOR & _64_BITS
    hashed = (hashed ^ hashed >> _HASH_SHIFT) * _HASH_FACTOR & _64_BITS
    hashed ^= hashed >> _HASH_SHIFT
    # A sentinel bit above the 50 others ends the run of zeros if all of them are zero.
    rest = hashed >> 14 | 1 << LONGEST_RUN - 1
    return hashed & REGISTERS - 1, (rest & -rest).bit_length()


def with_elements(text: Text, args: Sequence[bytes], first: int, sparse_bytes_max: int) -> tuple[bytearray, int]:
    """Add the arguments from ``first`` on; return the new string and the number of register updates.

    That number is negative if the string is corrupt.
    """
    return _raised(text, map(register_of, args[first:]), sparse_bytes_max)


def with_registers(text: Text, registers: bytes, sparse_bytes_max: int) -> bytearray:
    """Return a string whose registers are at least as high as the given ones. ``text`` must not be corrupt."""
    raised, _ = _raised(text, ((at, value) for at, value in enumerate(registers) if value), sparse_bytes_max)
    return raised


def united(registers: bytes, text: Text) -> bytes | None:
    """Return the maximum of each register and the same register of a string; None if the string is corrupt."""
    if text[ENCODING_AT] == DENSE:
        others = b2a_base64(text[: HEAD_BYTES - 1 : -1], newline=False).translate(_VALUES_OF_DIGITS)[::-1]
        return _higher(registers, others)
    values = bytearray()
    for value, run in runs_of(text):
        values += bytes([max(value, 0)]) * run
        if len(values) > REGISTERS:
            return None
    return _higher(registers, values) if len(values) == REGISTERS else None


def histogram(registers: bytes) -> list[int]:
    """Return how many registers have each value."""
    counts = [0] * 64
    left, value = REGISTERS, 0
    while left:
        counts[value] = registers.count(value)
        left -= counts[value]
        value += 1
    return counts


def _higher(left: bytes, right: Text) -> bytes:
    """Return the maximum of each pair of registers, computed all at once on integers of 16,384 bytes."""
    one, other = int.from_bytes(left, "little"), int.from_bytes(right, "little")
    # After the subtraction a byte keeps its top bit where the left register is not lower; that becomes a mask of ones.
    marks = (one | _TOP_BITS) - other & _TOP_BITS
    mask = (marks << 1) - (marks >> 7)
    return (other ^ (one ^ other) & mask).to_bytes(REGISTERS, "little")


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


def _raised(text: Text, wanted: Iterator[tuple[int, int]], sparse_bytes_max: int) -> tuple[bytearray, int]:
    """Raise registers to values; return the new string and the number of updates, negative if it is corrupt."""
    changes = 0
    if text[ENCODING_AT] == SPARSE:
        runs = _Runs(text, sparse_bytes_max)
        for register, value in wanted:
            change = runs.raise_one(register, value)
            if change == _TOO_LARGE:
                wanted = chain([(register, value)], wanted)
                break
            if change == _DAMAGED:
                return bytearray(text), _DAMAGED
            changes += change
        else:
            return runs.text(), changes
        registers = united(NO_REGISTERS, runs.text())
        if registers is None:
            return bytearray(text), _DAMAGED
        raised = dense(text, registers)
    else:
        raised = bytearray(text)
    for register, value in wanted:
        at, shift = HEAD_BYTES + register * 6 // 8, register * 6 & 7
        pair = int.from_bytes(raised[at : at + 2], "little")
        if pair >> shift & 63 < value:
            pair = pair & ~(63 << shift) | value << shift
            raised[at : at + 2] = pair.to_bytes(2, "little")[: DENSE_BYTES - at]
            changes += 1
    return raised, changes


_DAMAGED: Final = -1
_TOO_LARGE: Final = -2


class _Runs:
    """The runs of a sparse string, for editing. Runs that Redis would not merge are not merged here either."""

    def __init__(self, text: Text, bytes_max: int) -> None:
        self._head = text[:HEAD_BYTES]
        self._bytes_max = bytes_max
        self._size = len(text)
        self._values: list[int] = []
        self._starts: list[int] = [0]
        """The first register of each run, followed by the end of the last run."""
        for value, run in runs_of(text):
            self._values.append(value)
            self._starts.append(self._starts[-1] + run)

    def raise_one(self, register: int, value: int) -> int:
        """Raise a register; return 1 if it was lower, 0 if not, _DAMAGED, or _TOO_LARGE for the sparse encoding."""
        if value > SPARSE_VALUE_MAX:
            return _TOO_LARGE
        starts, values = self._starts, self._values
        at = bisect_right(starts, register) - 1
        if at >= len(values):
            return _DAMAGED
        old = values[at]
        if old >= value:
            return 0
        start, stop = starts[at], starts[at + 1]
        new_starts, new_values = [register], [value]
        if start < register:
            new_starts.insert(0, start)
            new_values.insert(0, _kind_of(old, register - start))
        if register + 1 < stop:
            new_starts.append(register + 1)
            new_values.append(_kind_of(old, stop - register - 1))
        growth = _bytes_of(new_values) - _bytes_of([old])
        if growth > 0 and self._size + growth > self._bytes_max:
            return _TOO_LARGE
        starts[at : at + 1] = new_starts
        values[at : at + 1] = new_values
        self._size += growth
        self._merge(max(at - 1, 0))
        return 1

    def _merge(self, at: int) -> None:
        """Merge neighbouring runs of the same value where the result fits into one run."""
        starts, values = self._starts, self._values
        for _ in range(MERGED_RUNS):
            if at + 1 >= len(values):
                return
            if values[at] > 0 and values[at] == values[at + 1] and starts[at + 2] - starts[at] <= SPARSE_RUN_MAX:
                del starts[at + 1], values[at + 1]
                self._size -= 1
            else:
                at += 1

    def text(self) -> bytearray:
        """Return the string of these runs."""
        text = bytearray(self._head)
        for value, (start, stop) in zip(self._values, pairwise(self._starts), strict=True):
            length = stop - start - 1
            if value > 0:
                text.append(0x80 | value - 1 << 2 | length)
            elif value == ZEROS:
                text.append(length)
            else:
                text += (0x4000 | length).to_bytes(2, "big")
        return text


def _kind_of(value: int, length: int) -> int:
    """Return the value of a run that was cut to a length; a run of zeros may change its encoding."""
    if value > 0:
        return value
    return MANY_ZEROS if length > SHORT_ZEROS_MAX else ZEROS


def _bytes_of(values: Sequence[int]) -> int:
    return len(values) + values.count(MANY_ZEROS)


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


if not TYPE_CHECKING and (compiled := load("kvservice.commands.hyperloglog.registers_compiled")):
    with_elements, with_registers = compiled.with_elements, compiled.with_registers
    united, histogram = compiled.united, compiled.histogram
