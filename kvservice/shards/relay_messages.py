"""The messages by which a node has another shard run its clients' commands.

    REQUEST   commands, with everything of their session that can change what they do
    REPLY     the number of a request, and one reply for each of its commands
    OFFER     the number of a request that has popped elements; its REPLY follows once the offer is accepted
    CONTROL   ends a request that blocks or is held, or a watch, or accepts an offer
    AUDIT     the audit event of a request, for a node that has described its client
    PIECE     the beginning of the next message, which is too long to be sent whole

Guarantees: no message on a link is longer than PIECE_BYTES.
"""

from __future__ import annotations

from collections.abc import Callable
from enum import IntEnum
from functools import partial
from typing import Final

import msgspec

from kvservice.shards.link import Link
from kvservice.shards.links import Links

REQUEST, REPLY, CONTROL, PIECE, OFFER, AUDIT = range(16, 22)
PIECE_BYTES: Final = 1024 * 1024
QUEUED_BYTES_MAX: Final = 64 * 1024 * 1024
"""Requests are refused while more than this waits to be sent on their link, in either direction."""


class Request(msgspec.Struct, array_like=True):
    """Admitted commands of one session for one shard."""

    number: int
    commands: list[list[bytes]]
    slots: list[int]
    """The slot of each command, or NO_SLOT."""
    db: int
    user: bytes
    """Empty if the user is unrestricted."""
    address: str
    protocol: int
    is_stale: bool | None
    no_touch: bool
    skips_slow_log: bool
    seconds: float
    """The time that is left until the client's deadline."""
    acl_revision: int
    """The revision of the users by which the client was authenticated, and found to be unrestricted or not."""
    waited_s: float
    """How long a blocking command has waited already."""
    asks_for_work: bool = True
    """Always true. Without it, a node of 0.7.0 leaves ``work_ns`` out of its response."""
    authors: bytes = b""
    """The client, for the owner's logs (protocol/authors)."""
    is_ordered: bool = False
    """Whether the session is ordered (protocol/ordering)."""


class Response(msgspec.Struct, array_like=True):
    """The answer to a request."""

    number: int
    replies: bytes
    """Encoded."""
    work_ns: int = 0
    """How long the commands have run (dispatch/limits/pipeline_parts); 0 if that is not reported."""


class Action(IntEnum):
    """What a CONTROL message asks for."""

    UNBLOCK = 0
    """End a request's wait, and answer it."""
    LEAVE = 1
    """End a request whose client has gone. It is still answered, in case that has happened already."""
    UNWATCH = 2
    ACCEPT = 3


class Control(msgspec.Struct, array_like=True):
    """An action on the request with a number, or on the watch with a name."""

    action: Action
    number: int = 0
    watch: bytes = b""


encode: Final = msgspec.msgpack.Encoder().encode
decode_request: Final = msgspec.msgpack.Decoder(Request).decode
decode_reply: Final = msgspec.msgpack.Decoder(Response).decode
decode_offer: Final = msgspec.msgpack.Decoder(int).decode
decode_control: Final = msgspec.msgpack.Decoder(Control).decode


def send(link: Link, topic: int, payload: bytes) -> None:
    """Send a message, in pieces if it is long."""
    last = max(0, len(payload) - 1) // PIECE_BYTES * PIECE_BYTES
    for start in range(0, last, PIECE_BYTES):
        link.send(PIECE, payload[start : start + PIECE_BYTES])
    link.send(topic, payload[last:])


class Messages:
    """Joins the pieces of received messages."""

    def __init__(self, links: Links) -> None:
        self._links = links
        self._pieces: dict[Link, list[bytes]] = {}
        links.on(PIECE, self._piece_received)

    def on(self, topic: int, handler: Callable[[Link, bytes], None]) -> None:
        """Set the handler for the whole messages of a topic."""

        def received(link: Link, payload: bytes) -> None:
            if pieces := self._pieces.get(link):
                payload, self._pieces[link] = b"".join([*pieces, payload]), []
            handler(link, payload)

        self._links.on(topic, received)

    def _piece_received(self, link: Link, payload: bytes) -> None:
        if link not in self._pieces:
            self._pieces[link] = []
            link.on_closed.append(partial(self._forget, link))
        self._pieces[link].append(payload)

    def _forget(self, link: Link) -> None:
        del self._pieces[link]
