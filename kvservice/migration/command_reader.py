"""Reads the commands of an append-only file or a replication stream, which have the same format.

Format: RESP arrays of bulk strings. A file may have annotation lines that begin with "#" between them.
Guarantees: a transaction is yielded whole or not at all. Memory use is that of the largest transaction, plus
PIECE_BYTES.
Leaves to the caller: adapting the commands to Redan (migration/rewriting).
Reference: redis/src/aof.c, loadSingleAppendOnlyFile.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final, NamedTuple

from kvservice.migration.buffer import Buffer, line_at
from kvservice.migration.errors import MigrationError, TruncatedError
from kvservice.protocol.bulk_strings import leading_commands
from kvservice.protocol.encoding import encode_commands
from kvservice.rdb.strings import BadPayload, CutShort

IGNORED: Final = frozenset({b"PING", b"REPLCONF", b"PUBLISH", b"SPUBLISH"})
"""These change no data."""
NOT_WRITES: Final = IGNORED | {b"SELECT", b"MULTI", b"EXEC"}
SENTINEL_CHANNEL: Final = b"__sentinel__:hello"
PIECE_BYTES: Final = 64 * 1024
"""Short commands are parsed and yielded this many bytes at a time."""
DIGITS_MAX: Final = 9
_new_tuple: Final = tuple.__new__
"""Takes half the time of a NamedTuple's constructor."""


class Write(NamedTuple):
    """A write command and its database. The command name is in upper case."""

    database: int
    args: list[bytes]


class CommandReader:
    """Reads commands and tracks the selected database, which persists across reconnects to the source."""

    def __init__(self) -> None:
        self.database = 0
        self.has_seen_sentinel = False

    def transactions(self, buffer: Buffer) -> Iterator[list[Write]]:
        """Yield the writes of some whole transactions or single commands; may be empty. Raise MigrationError."""
        writes: list[Write] = []
        database, is_in_multi = self.database, False
        while buffer.peek(1):
            offset = buffer.offset
            commands = _next_commands(buffer)
            for args in commands:
                name = args[0]
                if name not in NOT_WRITES:
                    writes.append(_new_tuple(Write, (database, args)))
                elif name == b"SELECT":
                    try:
                        database = _number(args[1])
                    except BadPayload, IndexError:
                        raise _damaged(offset + len(encode_commands(commands[: commands.index(args)]))) from None
                elif name in (b"MULTI", b"EXEC"):
                    is_in_multi = name == b"MULTI"
                elif args[1:2] == [SENTINEL_CHANNEL]:
                    self.has_seen_sentinel = True
            if commands and not is_in_multi:
                self.database = database
                yield writes
                writes = []
        if is_in_multi:
            raise TruncatedError("it is truncated: its last MULTI has no EXEC")


def _next_commands(buffer: Buffer) -> list[list[bytes]]:
    """Consume an annotation or some commands, and put their names into upper case. Hot path."""
    commands, end = leading_commands(buffer.content, buffer.at, buffer.at + PIECE_BYTES)
    if not commands:
        return _one_command(buffer)
    names = [args[0].upper() for args in commands]
    if b"MULTI" in names:
        # What precedes an unfinished transaction must not wait for its end.
        last = len(names) - 1 - names[::-1].index(b"MULTI")
        if last and b"EXEC" not in names[last:]:
            end -= len(encode_commands(commands[last:]))
            del commands[last:]
    for args, name in zip(commands, names, strict=False):
        args[0] = name
    buffer.at = end
    return commands


def _one_command(buffer: Buffer) -> list[list[bytes]]:
    """Consume what is long, has not arrived completely, or is not in the canonical form."""
    offset = buffer.offset
    try:
        if buffer.peek(1) == b"#":
            buffer.parse(line_at)
            return []
        args = [buffer.parse(bulk_at) for _ in range(buffer.parse(_count_at))]
        return [[args[0].upper(), *args[1:]]]
    except BadPayload, IndexError:
        raise _damaged(offset) from None


def _damaged(offset: int) -> MigrationError:
    return MigrationError(f"it is damaged: no valid command at byte {offset}")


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
