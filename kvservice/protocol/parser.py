"""The fast RESP parser: uses C routines for well-formed input, and ``StrictParser`` for everything else.

Three fast readers are tried first. Each accepts only input that it provably reads the same way as the strict parser.

a. One short command: the compiled reader (bulk_strings.pyx) checks that the chunk is its canonical encoding.
b. Many commands, with no RESP3 type byte anywhere: hiredis reads them. A secret integer is fed after the chunk, and
   comes back as the last item only if the chunk ends between commands. Every item must be a non-empty list of bytes.
   The bytes ``( + = % > | ~`` are excluded because hiredis also returns those types as bytes or lists. It skips the two
   bytes after a bulk string unchecked, so searching only at line starts would miss them.
c. Many commands, with one of those bytes in a value or an incomplete last command: hiredis reads the complete commands,
   and encoding them again must reproduce the start of the chunk. The remainder goes to the strict parser.

Guarantees: the result equals that of ``StrictParser`` for any bytes, however they are split into chunks. Memory has the
same bounds, because hiredis, which allocates whatever a header claims (also for nested arrays), never sees headers that
claim more than the chunk can hold. ``decode_commands(raw)`` equals ``commands``, so ``raw`` can be stored in the log as
it is. In case b the two bytes after an argument may differ from CRLF, which no reader checks.
Leaves to the caller: running the commands, then sending ``error`` and closing without feeding more.
Reference: redis/src/networking.c; hiredis/read.c.
"""

from __future__ import annotations

import re
import secrets
from itertools import chain
from typing import Final

import hiredis
from msgspec import Struct

from kvservice.protocol.bulk_strings import one_command
from kvservice.protocol.encoding import encode_commands
from kvservice.protocol.limits import (
    BULK_BYTES_FLOOR,
    HELD_PER_RECEIVED_MAX,
    MULTIBULK_LENGTH_MAX,
    Limits,
)
from kvservice.protocol.strict_parser import ProtocolError, StrictParser
from kvservice.protocol.table import Args

_MULTIBULK: Final = ord("*")
_LINE_FEED: Final = ord("\n")
_PERCENT, _PARENTHESIS, _PLUS, _EQUALS, _GREATER, _BAR, _TILDE = b"%(+=>|~"
"""As integers, because ``37 in chunk`` is one memchr, and many times faster than ``b"%" in chunk``."""

_LARGE_HEADER: Final = re.compile(rb"\*([0-9]{3,8})")
_ARGUMENT_BYTES_MIN: Final = 6
_CUT_ARGUMENTS_MAX: Final = 100_000
"""How many arguments headers may claim beyond what fits into the chunk, to allow for an incomplete last command."""
_SECRET: Final = (1 << 61) | secrets.randbits(61)
_END_MARK: Final = b":%d\r\n" % _SECRET
"""It is secret because a client could otherwise send the marker itself, followed by half a command."""

_idle_readers: Final[list[hiredis.Reader]] = []
"""A pool of empty hiredis readers, in practice one. Creating a reader costs as much as parsing a command.

With a reader per connection, every connection would keep a buffer as large as its largest chunk.
"""


class Parsed(Struct):
    """The result of parsing one chunk."""

    commands: list[Args]
    """Complete commands in order, none empty."""
    raw: bytes | None
    """The RESP bytes of exactly these commands, if available without encoding; otherwise None."""
    error: str | None = None
    """The protocol error to send after the commands' replies (Latin-1, without ``ERR``), or None.

    An empty string means closing the connection without a message.
    """


class Parser:
    """The parser of one connection."""

    __slots__ = ("_limits", "_strict")

    def __init__(self, limits: Limits) -> None:
        self._limits = limits
        self._strict: StrictParser | None = None
        """The strict parser that holds the incomplete command; None between commands."""

    @property
    def is_between_commands(self) -> bool:
        """Whether the next byte starts a command."""
        return self._strict is None

    @property
    def partial_bytes(self) -> int:
        """Bytes held for a command that is not complete."""
        return 0 if self._strict is None else self._strict.held_bytes

    @property
    def argument_bytes(self) -> int:
        """Bytes of the complete arguments of the incomplete command."""
        return 0 if self._strict is None else self._strict.argument_bytes

    @property
    def unread_bytes(self) -> int:
        """Bytes that are buffered and not yet parsed."""
        return 0 if self._strict is None else self._strict.unread_bytes

    @property
    def room_bytes(self) -> int:
        """Free space in the buffer."""
        return 0 if self._strict is None else self._strict.room_bytes

    @property
    def missing_bytes(self) -> int:
        """Bytes still missing from the current argument; 0 if its length has not been read."""
        return 0 if self._strict is None else self._strict.missing_bytes

    def incomplete_command(self) -> bytes:
        """Return input that would bring a new parser into the same state."""
        return b"" if self._strict is None else self._strict.incomplete_command()

    def feed(self, chunk: bytes, authenticated: bool = True) -> Parsed:
        """Parse a chunk of received bytes. Hot path."""
        # Unauthenticated clients have tighter limits, which only the strict parser enforces.
        if self._strict is None and authenticated:
            # Case a.
            if len(chunk) <= BULK_BYTES_FLOOR and (command := one_command(chunk)) is not None:
                return Parsed([command], chunk)
            return self._read_many(chunk)
        return self._resume(chunk, authenticated)

    def read_long_command(self, chunk: bytes) -> Parsed | None:
        """Return a long chunk of an authenticated client, without buffering it, if it is exactly one command."""
        limits = self._limits
        is_within_limits = len(chunk) <= min(
            limits.bulk_bytes_max, limits.query_buffer_bytes_max // HELD_PER_RECEIVED_MAX
        )
        if self._strict is not None or not is_within_limits:
            return None
        command = one_command(chunk)
        return None if command is None else Parsed([command], chunk)

    def continue_argument(self, piece: memoryview, authenticated: bool) -> Parsed:
        """Like ``feed``, for at most ``missing_bytes``, without a copy."""
        return self._resume(piece, authenticated)

    def _read_many(self, chunk: bytes) -> Parsed:
        limits = self._limits
        # Inline commands.
        if not chunk.startswith(b"*"):
            return self._parse_strictly(chunk, [], b"")
        # The chunk could exceed the query buffer limit, which only the strict parser enforces.
        if len(chunk) * HELD_PER_RECEIVED_MAX > limits.query_buffer_bytes_max:
            return self._parse_strictly(chunk, [], b"")
        suits_hiredis = chunk[-1] == _LINE_FEED and not _has_type_marks(chunk)
        # hiredis allocates whatever an array header claims, so it must not see implausible ones.
        large = _LARGE_HEADER.findall(chunk)
        if large and _claims_too_much(large, len(chunk)):
            return self._parse_strictly(chunk, [], b"")
        # Case b, and case c if that does not apply.
        commands = _read_whole(chunk) if suits_hiredis else None
        encoded = chunk
        if commands is None:
            commands, encoded = _read_prefix(chunk)
        # An argument that is too long goes to the strict parser, which produces Redis's error at the right command.
        if len(encoded) > limits.bulk_bytes_max and commands:
            longest = max(map(len, chain.from_iterable(commands)))
            if longest > limits.bulk_bytes_max:
                return self._parse_strictly(chunk, [], b"")
        if len(encoded) == len(chunk):
            return Parsed(commands, chunk)
        return self._parse_strictly(chunk[len(encoded) :], commands, encoded)

    def _resume(self, chunk: bytes | memoryview, authenticated: bool) -> Parsed:
        """Finish the incomplete command with the strict parser, then return to the fast readers."""
        strict = self._strict
        if strict is None or not authenticated:
            return self._parse_strictly(chunk, [], b"", authenticated)
        try:
            strict.feed(chunk)
            command = strict.next_command()
        except ProtocolError as error:
            return Parsed([], None, error.text)
        if command is None:
            return Parsed([], None)
        self._strict = None
        rest = strict.take_rest()
        if not rest:
            return Parsed([command] if command else [], None)
        parsed = self.feed(rest)
        return Parsed([command, *parsed.commands], None, parsed.error) if command else parsed

    def _parse_strictly(
        self, chunk: bytes | memoryview, commands: list[Args], raw: bytes, authenticated: bool = True
    ) -> Parsed:
        """Parse a chunk with the strict parser, appending to ``commands``, which are already read from ``raw``."""
        strict = self._strict or StrictParser(self._limits)
        self._strict = strict
        before = len(commands)
        try:
            strict.feed(chunk, authenticated)
            while (command := strict.next_command()) is not None:
                if command:
                    commands.append(command)
        except ProtocolError as error:
            return Parsed(commands, _raw_of(commands, before, raw), error.text)
        if strict.is_between_commands:
            self._strict = None
        return Parsed(commands, _raw_of(commands, before, raw))


def _read_whole(chunk: bytes) -> list[Args] | None:
    """Read a chunk without type marks that holds complete commands only (case b), else return None."""
    reader = _idle_readers.pop() if _idle_readers else hiredis.Reader()
    try:
        reader.feed(chunk)
        reader.feed(_END_MARK)
        commands: list[Args] = list(iter(reader.gets, False))
        mark: object = commands.pop() if commands else None
        if type(mark) is not int or mark != _SECRET or not all(commands):
            return None
        # The join raises TypeError unless every argument is bytes.
        b"".join(chain.from_iterable(commands))
    except hiredis.HiredisError, TypeError:
        return None
    _idle_readers.append(reader)
    return commands


def _claims_too_much(large: list[bytes], chunk_bytes: int) -> bool:
    """Return whether array headers claim implausibly many arguments; hiredis allocates 8 bytes for each.

    Headers of up to 99 arguments need no check: even a whole chunk of nested ones makes hiredis allocate only 160 times
    its size, for a few milliseconds.
    """
    claims = list(map(int, large))
    return max(claims) > MULTIBULK_LENGTH_MAX or sum(claims) > chunk_bytes // _ARGUMENT_BYTES_MIN + _CUT_ARGUMENTS_MAX


def _has_type_marks(chunk: bytes) -> bool:
    return (
        _EQUALS in chunk
        or _PLUS in chunk
        or _PERCENT in chunk
        or _PARENTHESIS in chunk
        or _GREATER in chunk
        or _BAR in chunk
        or _TILDE in chunk
    )


def _read_prefix(chunk: bytes) -> tuple[list[Args], bytes]:
    """Read the complete commands at the start of a chunk and their encoding (case c); nothing if not canonical."""
    reader = hiredis.Reader()
    try:
        reader.feed(chunk)
        commands: list[Args] = list(iter(reader.gets, False))
        encoded = encode_commands(commands)
    except hiredis.HiredisError, TypeError:
        return [], b""
    if not all(commands) or not chunk.startswith(encoded):
        return [], b""
    return commands, encoded


def _raw_of(commands: list[Args], before: int, raw: bytes) -> bytes | None:
    """Return the encoding of the first ``before`` commands if these are all there are."""
    return raw if commands and len(commands) == before else None
