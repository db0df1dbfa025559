"""A read buffer over a file or socket, for parsers that work on bytes in memory.

Guarantees: memory use is one read plus the record being parsed. Nothing is read before a parser needs it, so a complete
record is never delayed by an idle socket.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from kvservice.migration.errors import TruncatedError
from kvservice.rdb.file import Skip
from kvservice.rdb.strings import BadPayload, CutShort

READ_BYTES: Final = 1024 * 1024
RECORD_BYTES_MAX: Final = 513 * 1024 * 1024
"""Redis's longest string and its key. A greater length is damage."""
LINE_BYTES_MAX: Final = 64 * 1024
"""Redis's limit for an inline request."""


class Buffer:
    """Bytes that were read, and the position of the first one that is not consumed."""

    def __init__(self, read: Callable[[int], bytes]) -> None:
        # read(n) returns up to n bytes, and b"" at the end of the input.
        self.read = read
        self.content = b""
        self.at = 0
        self._dropped_bytes = 0

    @property
    def offset(self) -> int:
        """How many bytes were consumed."""
        return self._dropped_bytes + self.at

    def peek(self, size: int) -> bytes:
        """Return the next bytes without consuming them; fewer at the end."""
        self._fill(size)
        return self.content[self.at : self.at + size]

    def parse[Parsed](self, parser: Callable[[bytes, int], tuple[Parsed, int]]) -> Parsed:
        """Consume what a parser reads, and return its result. Raise BadPayload, TruncatedError."""
        while True:
            try:
                parsed, self.at = parser(self.content, self.at)
            except CutShort as short:
                size = short.needed_bytes - self.at
                if size > RECORD_BYTES_MAX:
                    raise BadPayload from None
                if not self._fill(size):
                    end = self._dropped_bytes + len(self.content)
                    raise TruncatedError(f"it is truncated: it ends inside a record, after {end} bytes") from None
            else:
                return parsed

    def take(self, skip: Skip) -> bytes:
        """Consume and return the bytes that ``skip`` steps over. Raise BadPayload, TruncatedError."""
        return self.parse(lambda content, at: (content[at : (end := skip(content, at))], end))

    def _fill(self, size: int) -> bool:
        missing = self.at + size - len(self.content)
        if missing > 0:
            parts = [self.content[self.at :]]
            while missing > 0 and (part := self.read(READ_BYTES)):
                parts.append(part)
                missing -= len(part)
            self._dropped_bytes += self.at
            self.content, self.at = b"".join(parts), 0
        return missing <= 0


def line_at(content: bytes, at: int) -> tuple[bytes, int]:
    """Return a line without its ending, and where the next one begins."""
    end = content.find(b"\n", at, at + LINE_BYTES_MAX)
    if end < 0:
        raise BadPayload if len(content) - at >= LINE_BYTES_MAX else CutShort(len(content) + 1)
    return content[at:end].removesuffix(b"\r"), end + 1
