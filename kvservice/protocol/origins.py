"""The mark at the beginning of an entry: which calls that other nodes sent are in it, and where.

A node that sent a call finds it there when it applies the entry, and needs no word of the leader
(dispatch/forwarding/outcomes).

Layout: a RESP array of two, REDAN.SENT and a MessagePack map. Its keys are origins: starts of nodes. Each has a flat
array with three elements a call: its id; where its writes begin, in bytes behind the mark; their length. A call with
scripts, whose own commands no entry has, has its replies in the second place, encoded, or nil if they are long.

Guarantees: no command that a caller can send begins like a mark.
Leaves to the caller: writing marks only where every member can read them (replication/feature_level).
"""

from __future__ import annotations

from typing import Final

import msgspec

Places = dict[bytes, list[int | bytes | None]]
"""By origin, three elements for each of its calls: see above."""

ORIGIN_HEADER_LEVEL: Final = 2
"""The feature level of marks."""
ANSWER_BYTES_MAX: Final = 1024
"""Longer replies of scripts are not kept in the log."""
BEGINNING: Final = b"*2\r\n$10\r\nREDAN.SENT\r\n$"
_LENGTH_AT: Final = len(BEGINNING)
_LINE_END: Final = b"\r\n"

_encode: Final = msgspec.msgpack.Encoder().encode
_decode: Final = msgspec.msgpack.Decoder(Places).decode


def marked(places: Places) -> bytes:
    """Return the mark of an entry; hot."""
    content = _encode(places)
    return b"%b%d\r\n%b\r\n" % (BEGINNING, len(content), content)


def end_of_origin_header(payload: bytes) -> int:
    """Return where the commands of an entry begin."""
    if not payload.startswith(BEGINNING):
        return 0
    line_end = payload.index(_LINE_END, _LENGTH_AT)
    return line_end + int(payload[_LENGTH_AT:line_end]) + 2 * len(_LINE_END)


def places_of(origin: bytes, payload: bytes) -> list[int | bytes | None]:
    """Return where the calls of one origin are in an entry that begins with a mark; hot."""
    content = payload[payload.index(_LINE_END, _LENGTH_AT) + 2 : end_of_origin_header(payload) - 2]
    return _decode(content).get(origin, [])
