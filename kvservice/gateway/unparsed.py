"""A connection's queue of input that has been received, and is not yet being parsed."""

from collections import deque
from typing import Final

CHUNK_BYTES: Final = 64 * 1024
"""Shorter reads are joined, so that the queue takes little more memory than its content."""


class Unparsed:
    """The input of one client, in order."""

    __slots__ = ("_chunks", "size_bytes")

    def __init__(self) -> None:
        self._chunks: deque[bytes] = deque()
        self.size_bytes = 0

    def add(self, received: bytes) -> None:
        """Put input at the end."""
        self.size_bytes += len(received)
        if self._chunks and len(self._chunks[-1]) + len(received) <= CHUNK_BYTES:
            self._chunks[-1] += received
        else:
            self._chunks.append(received)

    def take(self) -> bytes:
        """Remove and return the oldest input, which must exist."""
        chunk = self._chunks.popleft()
        self.size_bytes -= len(chunk)
        return chunk
