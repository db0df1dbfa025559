"""Damages valid inputs at random. There is no feedback from coverage: the inputs are short, and nearly valid."""

from __future__ import annotations

from collections.abc import Sequence
from random import Random

EDGE_BYTES = b'\x00\x01\x7f\x80\x81\xc0\xc3\xf0\xfe\xff\r\n$*-09[]{}()%"\\'
EDGE_WORDS = [
    *(b"%d" % number for number in (-1, 0, 2**15, 2**16, 2**31, 2**32, 2**63 - 1, 2**63, 2**64)),
    *(
        bytes([first]) + bytes([rest]) * size
        for first in (0x7F, 0x80, 0xFF)
        for rest in (0, 0xFF)
        for size in (1, 3, 7, 9)
    ),
]


def mutated(rng: Random, inputs: Sequence[bytes]) -> bytes:
    """Return one of the inputs with a few changes."""
    data = bytearray(rng.choice(inputs))
    for _ in range(rng.choice((1, 1, 1, 2, 3, 8))):
        # Lengths and counts are mostly near the start.
        at = rng.randint(0, rng.choice((min(len(data), 24), len(data), len(data))))
        size = rng.choice((1, 1, 2, 4, rng.randrange(40)))
        match rng.randrange(8):
            case 0 if at < len(data):
                data[at] ^= 1 << rng.randrange(8)
            case 1 if at < len(data):
                data[at] = (data[at] + rng.choice((-2, -1, 1, 2))) % 256
            case 2:
                data[at : at + rng.randrange(2)] = [rng.choice(EDGE_BYTES)]
            case 3:
                word = rng.choice(EDGE_WORDS)
                data[at : at + rng.choice((1, len(word)))] = word
            case 4:
                del data[at : at + size]
            case 5:
                data[at:at] = data[at : at + size] * rng.choice((1, 1, 30))
            case 6:
                other = rng.choice(inputs)
                start = rng.randint(0, len(other))
                data[at : at + size] = other[start : start + size]
            case _:
                del data[rng.choice((at, max(0, len(data) - size))) :]
    return bytes(data)
