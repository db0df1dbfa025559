"""Keys that agree in their slot and their CRC-32, as a client can choose them."""

from __future__ import annotations

POLYNOMIAL = 0x1DB710641
"""That of CRC-32, with its bits reversed. Adding a multiple of it to a text does not change the checksum."""


def colliding_key(number: int, prefix: bytes = b"{t}") -> bytes:
    """Return one of 2^32 keys with the same CRC-32 for each prefix, which has the hash tag."""
    multiple = 0
    for bit in range(number.bit_length()):
        multiple ^= (POLYNOMIAL << bit) * (number >> bit & 1)
    return prefix + multiple.to_bytes(8, "little")
