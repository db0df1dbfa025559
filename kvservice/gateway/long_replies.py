"""Arrays of very many elements, as replies that can be encoded one after the other."""

from __future__ import annotations

from typing import Final, cast

from kvservice.protocol.encoding import ArrayHead
from kvservice.protocol.long_reply import Unrolled
from kvservice.protocol.reply import Reply

SLICE_REPLIES_MAX: Final = 1024
"""So many replies are encoded at once."""
TURN_BYTES: Final = 1024 * 1024
"""A client that reads as fast as it is written to gets about so much in one turn of the event loop."""


def is_long(reply: Reply) -> bool:
    """Tell whether a reply is an array of very many elements, or ends with one, as that of SCAN."""
    if type(reply) is list:
        return len(reply) > SLICE_REPLIES_MAX or (len(reply) > 0 and is_long(reply[-1]))
    return type(reply) is Unrolled


def unrolled(reply: list[Reply]) -> list[Reply]:
    """Return a long array as replies that can be encoded one after the other."""
    if type(reply) is Unrolled:
        return reply
    last = reply[-1]
    elements = [*reply[:-1], *unrolled(cast("list[Reply]", last))] if is_long(last) else reply
    return [cast("Reply", ArrayHead(len(reply))), *elements]
