"""LZF, the string compression of the RDB format.

Format: a sequence of tokens. A first byte n below 32 is followed by n + 1 literal bytes. Any other token is a back
    reference: the upper three bits are a length (7 means: add the next byte), and the lower five bits with the byte
    after that are a distance. It copies length + 2 bytes from distance + 1 bytes back, and may overlap its own output.
Guarantees: ``expanded`` returns exactly the requested size or raises ValueError, and never allocates more than the
    input can expand to. ``compress`` gives the same bytes as Redis.
Leaves to the caller: storing a string uncompressed when ``compress`` returns None.
"""

from __future__ import annotations

from typing import Final

from kvservice.keyspace.values import STRING_BYTES_MAX
from kvservice.rdb.lzf_compiled import compress as compress
from kvservice.rdb.lzf_compiled import decompress as decompress

RATIO_MAX: Final = 90
"""Three bytes expand to at most 264."""
LITERAL: Final = 32


def as_literals(text: bytes) -> bytes:
    """Return the tokens for a text that ``compress`` does not shorten. The tokens of several texts can be joined."""
    runs = [text[at : at + LITERAL] for at in range(0, len(text), LITERAL)]
    return b"".join([b"%c%b" % (len(run) - 1, run) for run in runs])


def expanded(packed: bytes, size: int) -> bytes:
    """Decompress to exactly ``size`` bytes. Raise ValueError if the input is invalid."""
    if not 0 < size <= min(STRING_BYTES_MAX, len(packed) * RATIO_MAX):
        raise ValueError("the declared size is impossible for this compressed size")
    return decompress(packed, size)
