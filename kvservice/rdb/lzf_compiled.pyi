"""LZF, the string compression of the RDB format."""

def decompress(packed: bytes, size: int) -> bytes:
    """Decompress to exactly ``size`` bytes, which it allocates first. Raise ValueError if the input is invalid."""

def compress(text: bytes) -> bytes | None:
    """Return the compressed string, or None unless that saves at least four bytes."""
