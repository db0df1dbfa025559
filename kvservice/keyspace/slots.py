"""Hash slots: maps a key to one of 16,384 slots. Background work groups the slots into 16 slot ranges.

Reference: Redis Cluster specification, "Keys hash tags"; CRC-16/XMODEM is ``binascii.crc_hqx`` with start value 0.
"""

from __future__ import annotations

from binascii import crc_hqx
from functools import reduce
from operator import xor
from typing import Final

SLOTS: Final = 16384
NO_SLOT: Final = -1
"""Stands for the slot of a command without keys."""
SLOT_RANGES: Final = 16
SLOTS_PER_RANGE: Final = SLOTS // SLOT_RANGES
OPENING: Final = ord("{")
"""An integer, because searching for it is one memchr of 15 ns. Searching for ``b"{"`` takes 100 ns or more."""
_OF_BITS: Final = (
    0x9D71, 0x2AC3, 0x5586, 0xAB0C, 0x4639, 0x8C72, 0x08C5, 0x118A, 0x2314, 0x4628, 0x8C50, 0x0881, 0x1102, 0x2204,
)  # fmt: skip
"""For each bit of a slot, the two bytes whose CRC has only that bit."""


def slot_of(key: bytes) -> int:
    """Return the hash slot of ``key``, 0..16383; only the part in the first ``{…}`` counts, unless that is empty."""
    if OPENING in key:
        start = key.index(b"{") + 1
        end = key.find(b"}", start)
        if end > start:
            return crc_hqx(key[start:end], 0) & 16383
    return crc_hqx(key, 0) & 16383


def key_in_slot(slot: int) -> bytes:
    """Return a key that hashes to a slot."""
    # The CRC of two bytes is linear in their bits, and two bytes cannot hold a hash tag.
    number = reduce(xor, [number for bit, number in enumerate(_OF_BITS) if slot >> bit & 1], 0)
    return number.to_bytes(2)
