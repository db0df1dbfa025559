"""Compresses the ids and bodies of a stream's node.

As Python objects, an entry of a few bytes takes 120 bytes. The entries of a node mostly have the same fields and
similar ids, so compressed they take about as much as in Redis's listpack. The format is never stored or sent.

Cost (100 short entries): 20 us to compress, and less to decompress.
"""

from __future__ import annotations

from compression.zstd import ZstdCompressor, ZstdDecompressor
from functools import lru_cache
from itertools import repeat
from threading import local
from typing import Final

import msgspec

from kvservice.structures.entries import node_content

ID_BYTES: Final = 16
CACHED_NODES: Final = 64
"""How many nodes stay decompressed, so that a consumer which reads a few entries at a time pays once for each node."""

_encode: Final = msgspec.msgpack.Encoder().encode


class _Context(local):
    """The library's context for compressing, which threads must not share. A decompressor reads only one frame."""

    def __init__(self) -> None:
        self.compress = ZstdCompressor(level=1).compress


_context: Final = _Context()


def compressed(ids: list[int], bodies: list[bytes]) -> bytes:
    """Return the entries of a node as one string."""
    return _context.compress(_encode(([*map(int.to_bytes, ids, repeat(ID_BYTES))], bodies)), ZstdCompressor.FLUSH_FRAME)


@lru_cache(CACHED_NODES)
def decompressed(content: bytes) -> tuple[list[int], list[bytes]]:
    """Return the ids and bodies of a node. The caller must not change them."""
    return node_content(ZstdDecompressor().decompress(content))
