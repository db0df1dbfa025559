"""LZF, the string compression of the RDB format.

Format: a sequence of tokens. A first byte n below 32 is followed by n + 1 literal bytes. Any other token is a back
    reference: the upper three bits are a length (7 means: add the next byte), and the lower five bits with the byte
    after that are a distance. It copies length + 2 bytes from distance + 1 bytes back, and may overlap its own output.
Guarantees: ``expanded`` returns exactly the requested size or raises ValueError, and never allocates more than the
    input can expand to. Python and the compiled module decompress alike. Only the compiled module compresses, to the
    same bytes as Redis, because in Python a long string would stall the event loop.
Leaves to the caller: storing a string uncompressed when ``compress`` returns None.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

from kvservice.keyspace.values import STRING_BYTES_MAX
from persistence.compiled import load

RATIO_MAX: Final = 90
"""Three bytes expand to at most 264."""
LITERAL: Final = 32
LONG: Final = 7 << 5
DISTANCE_HIGH: Final = 31


def decompress_in_python(packed: bytes, size: int) -> bytes:
    """Decompress to exactly ``size`` bytes. Raise ValueError if the input is invalid."""
    text = bytearray()
    at, end, length = 0, len(packed), 0
    try:
        while at < end and length <= size:
            first = packed[at]
            if first < LITERAL:
                text += packed[at + 1 : at + first + 2]
                at += first + 2
                length += first + 1
                continue
            count = (first >> 5) + 2
            if first >= LONG:
                at += 1
                count += packed[at]
            start = length - ((first & DISTANCE_HIGH) << 8) - packed[at + 1] - 1
            at += 2
            if start < 0:
                raise ValueError("an LZF back reference is out of bounds")
            piece = text[start : start + count]
            if len(piece) < count:
                piece = (piece * (count // len(piece) + 1))[:count]
            text += piece
            length += count
    except IndexError:
        raise ValueError("an LZF back reference is truncated") from None
    if not at == end or not length == len(text) == size:
        raise ValueError("the decompressed size differs from the declared size")
    return bytes(text)


def as_literals(text: bytes) -> bytes:
    """Return the tokens for a text that ``compress`` does not shorten. The tokens of several texts can be joined."""
    runs = [text[at : at + LITERAL] for at in range(0, len(text), LITERAL)]
    return b"".join([b"%c%b" % (len(run) - 1, run) for run in runs])


def no_compression(text: bytes) -> bytes | None:
    """Return None, so that the string is stored uncompressed."""
    return None


_compiled: Final[Any] = load("kvservice.rdb.lzf_compiled")
decompress: Final[Callable[[bytes, int], bytes]] = _compiled.decompress if _compiled else decompress_in_python
compress: Final[Callable[[bytes], bytes | None]] = _compiled.compress if _compiled else no_compression
"""Returns the compressed string, or None unless that saves at least four bytes."""


def expanded(packed: bytes, size: int) -> bytes:
    """Decompress to exactly ``size`` bytes. Raise ValueError if the input is invalid."""
    if not 0 < size <= min(STRING_BYTES_MAX, len(packed) * RATIO_MAX):
        raise ValueError("the declared size is impossible for this compressed size")
    return decompress(packed, size)
