"""Decodes the commands of a log entry in pieces, with hiredis.

hiredis moves its unread bytes to the front of its buffer after every 1,024 bytes, so feeding a whole payload takes
quadratic time. Pieces also stay in the processor's cache until they have run. Replaying 64-byte SETs takes 940 ns each
in pieces against 1,020 ns whole for an entry of 640, and 850 against 2,300 ns for one of 8,000. A single 200 MiB SET is
slightly slower in pieces: 0.34 against 0.28 s.

Guarantees: every command is returned once and in order, wherever the pieces end.
Leaves to the caller: detecting a truncated last command, which is not reported. Invalid RESP raises
hiredis.ProtocolError after the groups before it have been yielded.
Reference: hiredis/read.c, redisReaderGetReply.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

import hiredis

from kvservice.protocol.table import Args

PIECE_BYTES: Final = 16 * 1024
"""Some 150 commands of 64 bytes; 8 to 64 KiB were equally fast."""

_CUT: Final = object()
"""What the reader returns when it needs more bytes. Not its usual False, which equals the integer 0."""


def groups_of(payload: bytes) -> Iterator[list[Args]]:
    """Yield each piece's complete commands, possibly none. Hot path."""
    size = len(payload)
    reader = hiredis.Reader(notEnoughData=_CUT)
    for start in range(0, size, PIECE_BYTES):
        reader.feed(payload, start, min(PIECE_BYTES, size - start))
        yield list(iter(reader.gets, _CUT))


def logged_database(select: Args) -> int:
    """Return the database of a SELECT that a node has accepted and put into an entry or a transaction.

    It must stay more lenient than the command, because transactions of version 0.2.0 may contain ``SELECT 01``.
    """
    return int(select[1])
