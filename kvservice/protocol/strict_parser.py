"""The reference RESP parser, in pure Python. Its behaviour defines what the fast parser must do.

It accepts what Redis's ``processMultibulkBuffer`` and ``processInlineBuffer`` accept, with the same error texts, and
buffers one incomplete command. The fast parser (protocol/parser) falls back to it for all unusual input.

Guarantees: the commands and the error do not depend on how the bytes are split into chunks. Only ProtocolError is
raised. Work is linear in the bytes fed. Memory is bounded by ``Limits``, and a length is checked before anything is
buffered for it.
Leaves to the caller: after an error, answering the commands before it and closing the connection.
States: between commands (``_missing == 0``) → header read (``_missing`` arguments to come) → bulk length read
(``_bulk_bytes >= 0``) → argument complete → … → between commands.
Differences from Redis: at most 1,048,576 arguments; a NUL in an inline command or header is an error, without waiting
for another 64 KiB; a line over 64 KiB is an error even if it arrives in one piece; a TLS hello gets its own error.
Reference: redis/src/networking.c, redis/src/sds.c (sdssplitargs).
"""

from __future__ import annotations

import re
from typing import Final

from kvservice.protocol.limits import (
    ARGUMENT_OVERHEAD_BYTES,
    BULK_LENGTH_MAX,
    INLINE_BYTES_MAX,
    MULTIBULK_LENGTH_MAX,
    UNAUTHENTICATED_ARGUMENTS_MAX,
    UNAUTHENTICATED_BULK_BYTES_MAX,
    Limits,
)

_MULTIBULK: Final = ord("*")
_TLS_HELLO: Final = b"\x16\x03"
_CREDENTIALS: Final = frozenset({b"auth", b"hello"})
_CROSS_PROTOCOL: Final = frozenset({b"post", b"host:"})
"""First words of HTTP lines. If a browser is tricked into posting here, the body must not run as commands."""

_INTEGER: Final = re.compile(rb"(?:0|-?[1-9][0-9]{0,18})\Z")
_INT64_MAX: Final = (1 << 63) - 1
_IGNORED: Final = re.compile(rb"(?:\*(?:0|-[1-9][0-9]{0,17})\r\n|\r?\n)+")
"""Empty commands and blank lines, so that a flood of them is skipped in one step."""
_QUOTED: Final = re.compile(rb"[\"'\x0b\x0c]")
_ESCAPED: Final = re.compile(rb"\\(?:x([0-9a-fA-F]{2})|(.))", re.DOTALL)
_ESCAPES: Final = {b"n": b"\n", b"r": b"\r", b"t": b"\t", b"b": b"\b", b"a": b"\a"}
_TOKEN_PART: Final = re.compile(
    rb"""(?P<plain>[^ \n\r\t"']+)|"(?P<double>(?:\\.|[^"\\])*)"(?P<after>.?)"""
    rb"""|'(?P<single>(?:[^'\\]|\\'|\\(?!'))*)'(?P<behind>.?)""",
    re.DOTALL,
)
_SPACE: Final = b" \t\n\v\f\r"

_SHORT_BYTES: Final = 4096
"""Up to here a second copy costs less than a memoryview."""


class ProtocolError(Exception):
    """The stream cannot be parsed further. ``text`` is the error to send, or "" to close without one."""

    def __init__(self, text: str) -> None:
        self.text = text
        super().__init__(text)


def parse_integer(text: bytes) -> int | None:
    """Read a canonical int64 as Redis's string2ll does; None when it is not one."""
    if _INTEGER.match(text) is None:
        return None
    value = int(text)
    return value if -_INT64_MAX - 1 <= value <= _INT64_MAX else None


class StrictParser:
    """One stream of client bytes; ``feed`` then ``next_command`` until it answers None."""

    __slots__ = ("_args", "_args_bytes", "_at", "_buffer", "_bulk_bytes", "_limits", "_missing", "_scanned", "_trusted")

    def __init__(self, limits: Limits) -> None:
        self._limits = limits
        self._buffer = bytearray()
        self._at = 0
        """Where the unread part of the buffer starts."""
        self._scanned = 0
        """The buffer has no line end before this offset, so bytes that trickle in are searched only once."""
        self._args: list[bytes] = []
        self._args_bytes = 0
        self._missing = 0
        """The number of arguments that the current command still lacks; 0 between commands."""
        self._bulk_bytes = -1
        """The length of the current argument, or -1 before its header."""
        self._trusted = True

    @property
    def held_bytes(self) -> int:
        """Bytes held for the incomplete command."""
        return self.unread_bytes + self._args_bytes

    @property
    def argument_bytes(self) -> int:
        """Bytes of the complete arguments of the incomplete command."""
        return self._args_bytes - ARGUMENT_OVERHEAD_BYTES * len(self._args)

    @property
    def unread_bytes(self) -> int:
        """Bytes that are buffered and not yet parsed."""
        return len(self._buffer) - self._at

    @property
    def room_bytes(self) -> int:
        """Free space in the buffer."""
        return self._buffer.__alloc__() - len(self._buffer) + self._at

    @property
    def missing_bytes(self) -> int:
        """Bytes still missing from the current argument, including CRLF; 0 if its length has not been read."""
        return max(0, self._at + self._bulk_bytes + 2 - len(self._buffer)) if self._bulk_bytes >= 0 else 0

    @property
    def is_between_commands(self) -> bool:
        """Whether nothing is held: the next byte starts a command."""
        return not self._missing and self._at == len(self._buffer)

    def incomplete_command(self) -> bytes:
        """Return input that would bring a new parser into the same state."""
        pieces = [b"*%d\r\n" % (len(self._args) + self._missing)] if self._missing else []
        pieces += [b"$%d\r\n%b\r\n" % (len(argument), argument) for argument in self._args]
        if self._bulk_bytes >= 0:
            pieces.append(b"$%d\r\n" % self._bulk_bytes)
        return b"".join([*pieces, self._buffer[self._at :]])

    def feed(self, chunk: bytes | memoryview, authenticated: bool = True) -> None:
        """Buffer received bytes.

        Raises ProtocolError if the current command is too large for an unauthenticated client.

        AUTH or HELLO lifts those limits for the rest of its chunk only: clients pipeline commands after it, and the
        credentials are not checked until the whole chunk has been parsed.
        """
        del self._buffer[: self._at]
        self._scanned -= self._at
        self._at = 0
        self._buffer += chunk
        self._trusted = authenticated
        if not authenticated:
            if len(self._args) + self._missing > UNAUTHENTICATED_ARGUMENTS_MAX:
                raise ProtocolError("Protocol error: unauthenticated multibulk length")
            if self._bulk_bytes > UNAUTHENTICATED_BULK_BYTES_MAX:
                raise ProtocolError("Protocol error: unauthenticated bulk length")

    def take_rest(self) -> bytes:
        """Remove and return the bytes after the last command. Call only between commands."""
        rest = bytes(self._buffer[self._at :])
        self._buffer.clear()
        self._at = self._scanned = 0
        return rest

    def next_command(self) -> list[bytes] | None:
        """Return the next complete command, [] for one that Redis ignores, None when more bytes are needed.

        Raises ProtocolError.
        """
        if not self._missing:
            if ignored := _IGNORED.match(self._buffer, self._at):
                self._at = ignored.end()
            if self._at == len(self._buffer):
                return None
            if self._buffer[self._at] != _MULTIBULK:
                return self._read_inline()
            count = self._read_multibulk_length()
            if count is None:
                return None
            if count <= 0:
                return []
            self._missing = count
        while self._missing:
            if not self._read_argument():
                return None
        command, self._args, self._args_bytes = self._args, [], 0
        self._note_credentials(command)
        return command

    def _read_header(self, what: str) -> bytes | None:
        """Return the line at the read position without its end, or None while it is incomplete.

        As in Redis, a line ends at CR, and the next byte is skipped unchecked.
        """
        end = self._buffer.find(b"\r", max(self._scanned, self._at))
        if (len(self._buffer) if end < 0 else end) - self._at > INLINE_BYTES_MAX:
            raise ProtocolError(f"Protocol error: too big {what} count string")
        if end < 0 or end + 1 == len(self._buffer):
            self._scanned = len(self._buffer) if end < 0 else end
            return None
        line = bytes(self._buffer[self._at : end])
        self._at = end + 2
        return line

    def _read_multibulk_length(self) -> int | None:
        line = self._read_header("mbulk")
        if line is None:
            return None
        count = parse_integer(line[1:])
        if count is None or count > MULTIBULK_LENGTH_MAX:
            raise ProtocolError("Protocol error: invalid multibulk length")
        if count > UNAUTHENTICATED_ARGUMENTS_MAX and not self._trusted:
            raise ProtocolError("Protocol error: unauthenticated multibulk length")
        return count

    def _read_argument(self) -> bool:
        """Move one argument to the command; False while it is incomplete."""
        if self._bulk_bytes < 0:
            line = self._read_header("bulk")
            if line is None:
                return False
            self._bulk_bytes = self._check_bulk_length(line)
        start, end = self._at, self._at + self._bulk_bytes
        if len(self._buffer) < end + 2:
            return False
        if self._bulk_bytes <= _SHORT_BYTES:
            self._args.append(bytes(self._buffer[start:end]))
        else:
            with memoryview(self._buffer) as view:
                self._args.append(bytes(view[start:end]))
        self._args_bytes += self._bulk_bytes + ARGUMENT_OVERHEAD_BYTES
        self._at = end + 2
        self._bulk_bytes = -1
        self._missing -= 1
        return True

    def _check_bulk_length(self, line: bytes) -> int:
        if line[:1] != b"$":
            got = line[:1].strip(b"\0\n").decode("latin-1") or " "
            raise ProtocolError(f"Protocol error: expected '$', got '{got}'")
        length = parse_integer(line[1:])
        if length is None or not 0 <= length <= BULK_LENGTH_MAX:
            raise ProtocolError("Protocol error: invalid bulk length")
        if length > (allowed := self._limits.bulk_bytes_max):
            raise ProtocolError(f"Protocol error: invalid bulk length: value-bytes-max allows {allowed}, got {length}")
        if length > UNAUTHENTICATED_BULK_BYTES_MAX and not self._trusted:
            raise ProtocolError("Protocol error: unauthenticated bulk length")
        if self._args_bytes + length > self._limits.query_buffer_bytes_max:
            # Redis closes without a reply when the query buffer limit is exceeded.
            raise ProtocolError("")
        return length

    def _read_inline(self) -> list[bytes] | None:
        buffer, start = self._buffer, self._at
        if buffer.startswith(_TLS_HELLO, start):
            raise ProtocolError("Protocol error: this port does not speak TLS")
        searched = max(self._scanned, start)
        newline = buffer.find(b"\n", searched)
        end = len(buffer) if newline < 0 else newline
        if end - start > INLINE_BYTES_MAX:
            raise ProtocolError("Protocol error: too big inline request")
        if buffer.find(b"\0", searched, end) >= 0:
            raise ProtocolError("Protocol error: NUL in inline request")
        if newline < 0:
            self._scanned = end
            return None
        self._at = newline + 1
        command = split_inline(bytes(buffer[start:newline].removesuffix(b"\r")))
        if command is None:
            raise ProtocolError("Protocol error: unbalanced quotes in request")
        if command and command[0].lower() in _CROSS_PROTOCOL:
            raise ProtocolError("")
        self._note_credentials(command)
        return command

    def _note_credentials(self, command: list[bytes]) -> None:
        if not self._trusted and command and command[0].lower() in _CREDENTIALS:
            self._trusted = True


def split_inline(line: bytes) -> list[bytes] | None:
    r"""Split an inline command into words as sdssplitargs does; None when its quotes are unbalanced.

    Words may hold parts in double quotes (escapes \n \r \t \b \a \xHH) and in single quotes (escape \'); a closing
    quote must end its word.
    """
    if _QUOTED.search(line) is None:
        return line.split()
    words: list[bytes] = []
    at, length = 0, len(line)
    while True:
        while at < length and line[at] in _SPACE:
            at += 1
        if at == length:
            return words
        word = b""
        while at < length and line[at] not in b" \n\r\t":
            part = _TOKEN_PART.match(line, at)
            if part is None:
                return None
            at = part.end()
            if part["plain"] is not None:
                word += part["plain"]
                continue
            quoted, behind = part["double"], part["after"]
            if quoted is not None:
                word += _ESCAPED.sub(_unescape, quoted)
            else:
                word += part["single"].replace(b"\\'", b"'")
                behind = part["behind"]
            if behind and behind not in _SPACE:
                return None
            break
        words.append(word)


def _unescape(escape: re.Match[bytes]) -> bytes:
    digits, character = escape.groups()
    return bytes.fromhex(digits.decode()) if digits else _ESCAPES.get(character, character)
