"""The commands in the payload of an entry, read back in pieces: those that differ in their arguments only, then others.

hiredis moves what is left in its buffer to the front after each 1,024 bytes that it has read, so a payload fed whole
takes time that grows with the square of its length. Pieces also stay in the processor's cache until they have run.
Measured here, replay of SETs of 64 bytes: in an entry of 640 of them 1,020 ns each whole and 940 in pieces, in one of
8,000 of them 2,300 and 850. One SET of 200 MiB, which is one copy when it is fed whole: 0.28 and 0.34 s.

Guarantees: every command once and in order, whatever a piece cuts.
Leaves to the caller: whether the payload is whole commands. What is cut at its end is not reported; what is no RESP
raises hiredis.ProtocolError, behind the groups before it.
Reference: hiredis/read.c, redisReaderGetReply.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

import hiredis

from kvservice.protocol.table import Args
from kvservice.protocol.uniform import uniform_groups

PIECE_BYTES: Final = 16 * 1024
"""Some 150 commands of 64 bytes; 8 to 64 KiB were equally fast."""

_CUT: Final = object()
"""What the reader returns when it needs more bytes. Not its usual False, which equals the integer 0."""


def groups_of(payload: bytes) -> Iterator[tuple[list[Args], bool]]:
    """Yield the commands that each piece completes, perhaps none, and whether they are known to be alike. Hot."""
    end = 0
    for commands, group_end in uniform_groups(payload):
        yield commands, True
        end = group_end
    size = len(payload)
    if end == size:
        return
    reader = hiredis.Reader(notEnoughData=_CUT)
    for start in range(end, size, PIECE_BYTES):
        reader.feed(payload, start, min(PIECE_BYTES, size - start))
        yield list(iter(reader.gets, _CUT)), False
