"""LZF, the string compression of the RDB format."""

from typing import Final

RATIO_MAX: Final[int]
"""No input expands more."""

def expanded(packed: bytes, size: int) -> bytes:
    """Decompress to exactly ``size`` bytes, which the input claims. Raise ValueError if the input is invalid."""

def as_literals(text: bytes) -> bytes:
    """Return the tokens for a text that ``compress`` does not shorten. The tokens of several texts can be joined."""

def decompress(packed: bytes, size: int) -> bytes:
    """Decompress to exactly ``size`` bytes, which it allocates first. Raise ValueError if the input is invalid."""

def compress(text: bytes) -> bytes | None:
    """Return the compressed string, or None unless that saves at least four bytes."""
