"""LZF, the compression of strings in the RDB format.

Format: tokens, one after the other. A first byte below 32 says that so many bytes and one more follow as they are. In
    any other, the upper three bits are a length, and 7 means that the next byte is to be added to it; the lower five
    bits and the byte after that are a distance. They stand for a copy of length + 2 bytes, which begins distance + 1
    bytes back in the text so far and may run into itself.
Guarantees: ``expanded`` returns as many bytes as are wanted or raises ValueError, and makes no more than the tokens can
    stand for. Python and the compiled module read the same. Only the latter writes LZF, with the bytes of Redis: in
    Python a long string would hold up everybody.
Leaves to the caller: storing a string as it is where ``compress`` returns None.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

from kvservice.keyspace.values import STRING_BYTES_MAX
from persistence.compiled import load

RATIO_MAX: Final = 90
"""Three bytes stand for 264 bytes at most."""
LITERAL: Final = 32
LONG: Final = 7 << 5
DISTANCE_HIGH: Final = 31


def decompress_in_python(packed: bytes, size: int) -> bytes:
    """Return the text of ``size`` bytes that was compressed. Raise ValueError where there is none."""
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
                raise ValueError("a copy from before the text")
            piece = text[start : start + count]
            if len(piece) < count:
                piece = (piece * (count // len(piece) + 1))[:count]
            text += piece
            length += count
    except IndexError:
        raise ValueError("half a token") from None
    if not at == end or not length == len(text) == size:
        raise ValueError("a text of another size")
    return bytes(text)


def no_compression(text: bytes) -> bytes | None:
    """Return None: the string is to be stored as it is."""
    return None


_compiled: Final[Any] = load("kvservice.rdb.lzf_compiled")
decompress: Final[Callable[[bytes, int], bytes]] = _compiled.decompress if _compiled else decompress_in_python
compress: Final[Callable[[bytes], bytes | None]] = _compiled.compress if _compiled else no_compression
"""Returns a shorter form of a string, by four bytes at least, or None."""


def expanded(packed: bytes, size: int) -> bytes:
    """Return the text of ``size`` bytes that was compressed. Raise ValueError where there is none."""
    if not 0 < size <= min(STRING_BYTES_MAX, len(packed) * RATIO_MAX):
        raise ValueError("it cannot stand for a text of this size")
    return decompress(packed, size)
