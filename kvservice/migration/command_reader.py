"""Reads the commands of an append-only file or a replication stream, which have the same format.

Format: RESP arrays of bulk strings. A file may have annotation lines that begin with "#" between them.
Guarantees: a transaction is yielded whole or not at all. Memory use is that of the largest transaction.
Leaves to the caller: adapting the commands to Redan (migration/rewriting).
Reference: redis/src/aof.c, loadSingleAppendOnlyFile.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final, NamedTuple

from kvservice.migration.buffer import Buffer, line_at
from kvservice.migration.errors import MigrationError, TruncatedError
from kvservice.rdb.strings import BadPayload, CutShort

IGNORED: Final = frozenset({b"PING", b"REPLCONF", b"PUBLISH", b"SPUBLISH"})
"""These change no data."""
DIGITS_MAX: Final = 9


class Write(NamedTuple):
    """A write command and its database. The command name is in upper case."""

    database: int
    args: list[bytes]


class CommandReader:
    """Reads commands and tracks the selected database, which persists across reconnects to the source."""

    def __init__(self) -> None:
        self.database = 0

    def transactions(self, buffer: Buffer) -> Iterator[list[Write]]:
        """Yield the writes of each transaction or single command; the list may be empty. Raise MigrationError."""
        writes: list[Write] = []
        database, is_in_multi = self.database, False
        while first := buffer.peek(1):
            offset = buffer.offset
            try:
                if first == b"#":
                    buffer.parse(line_at)
                    continue
                args = [buffer.parse(bulk_at) for _ in range(buffer.parse(_count_at))]
                name = args[0] = args[0].upper()
                if name == b"SELECT":
                    database = _number(args[1])
            except (BadPayload, IndexError):
                raise MigrationError(f"it is damaged: no valid command at byte {offset}") from None
            if name in (b"MULTI", b"EXEC"):
                is_in_multi = name == b"MULTI"
            elif name != b"SELECT" and name not in IGNORED:
                writes.append(Write(database, args))
            if not is_in_multi:
                self.database = database
                yield writes
                writes = []
        if is_in_multi:
            raise TruncatedError("it is truncated: its last MULTI has no EXEC")


def bulk_at(content: bytes, at: int) -> tuple[bytes, int]:
    """Return the bulk string at a position, and where it ends."""
    size, at = _count_at(content, at, b"$")
    end = at + size + 2
    if end > len(content):
        raise CutShort(end)
    if content[end - 2 : end] != b"\r\n":
        raise BadPayload
    return content[at : end - 2], end


def _count_at(content: bytes, at: int, prefix: bytes = b"*") -> tuple[int, int]:
    line, end = line_at(content, at)
    if line[:1] != prefix:
        raise BadPayload
    return _number(line[1:]), end


def _number(digits: bytes) -> int:
    if not digits.isdigit() or len(digits) > DIGITS_MAX:
        raise BadPayload
    return int(digits)
