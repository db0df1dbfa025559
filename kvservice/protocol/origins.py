"""The origin header of a log entry: which forwarded calls the entry contains, and where.

A node that forwarded a call finds it there when it applies the entry, so it needs no response from the leader
(dispatch/forwarding/outcomes).

Layout: a RESP array of REDAN.SENT and a MessagePack map. The map's keys are origins, each identifying one run of a
node's process. Each value is a flat array with three elements per call: the call's id, the byte offset of its writes
after the header, and their length. A call with scripts is not logged as its own commands, so its second element is its
encoded replies, or nil if they are long. A call that several clients share has an error in place of each long reply.

Guarantees: no command that a client can send begins like an origin header.
"""

from __future__ import annotations

from typing import Final

import msgspec

Places = dict[bytes, list[int | bytes | None]]
"""The header's content: by origin, three elements for each call, as described above."""

ANSWER_BYTES_MAX: Final = 1024
"""Longer replies of scripts are not kept in the log."""
AUDIT: Final = b"audit"
"""Stands in place of the first origin, with the audit events of the entry's scripts as the replies of one call."""
AUDIT_END_MAX: Final = 48
"""An entry has such events only if AUDIT is within so many bytes of its beginning."""
BEGINNING: Final = b"*2\r\n$10\r\nREDAN.SENT\r\n$"
_LENGTH_AT: Final = len(BEGINNING)
_LINE_END: Final = b"\r\n"

_encode: Final = msgspec.msgpack.Encoder().encode
_decode: Final = msgspec.msgpack.Decoder(Places).decode


def marked(places: Places) -> bytes:
    """Encode an origin header. Hot path."""
    content = _encode(places)
    return b"%b%d\r\n%b\r\n" % (BEGINNING, len(content), content)


def end_of_origin_header(payload: bytes) -> int:
    """Return where the commands of an entry begin."""
    if not payload.startswith(BEGINNING):
        return 0
    line_end = payload.index(_LINE_END, _LENGTH_AT)
    return line_end + int(payload[_LENGTH_AT:line_end]) + 2 * len(_LINE_END)


def places_of(origin: bytes, payload: bytes) -> list[int | bytes | None]:
    """Return the elements for one origin's calls, from a payload that begins with an origin header. Hot path."""
    content = payload[payload.index(_LINE_END, _LENGTH_AT) + 2 : end_of_origin_header(payload) - 2]
    return _decode(content).get(origin, [])
