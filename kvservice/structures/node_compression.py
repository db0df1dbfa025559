"""Compresses the ids and bodies of a stream's node.

As Python objects, an entry of a few bytes takes 120 bytes. The entries of a node mostly have the same fields and
similar ids, so compressed they take about as much as in Redis's listpack. The format is never stored or sent.

Cost (100 short entries): 20 us to compress, and less to decompress.
"""

from __future__ import annotations

from functools import lru_cache
from itertools import repeat
from threading import local
from typing import Final

import msgspec
from zstandard import ZstdCompressor, ZstdDecompressor

from kvservice.structures.entries import node_content

ID_BYTES: Final = 16
CACHED_NODES: Final = 64
"""How many nodes stay decompressed, so that a consumer which reads a few entries at a time pays once for each node."""

_encode: Final = msgspec.msgpack.Encoder().encode


class _Contexts(local):
    """The library's contexts, which threads must not share."""

    def __init__(self) -> None:
        self.compress = ZstdCompressor(level=1).compress
        self.decompress = ZstdDecompressor().decompress


_contexts: Final = _Contexts()


def compressed(ids: list[int], bodies: list[bytes]) -> bytes:
    """Return the entries of a node as one string."""
    content = _contexts.compress(_encode(([*map(int.to_bytes, ids, repeat(ID_BYTES))], bodies)))
    # The library's result keeps the room that it had reserved for the worst case.
    return bytes(memoryview(content))


@lru_cache(CACHED_NODES)
def decompressed(content: bytes) -> tuple[list[int], list[bytes]]:
    """Return the ids and bodies of a node. The caller must not change them."""
    return node_content(_contexts.decompress(content))
