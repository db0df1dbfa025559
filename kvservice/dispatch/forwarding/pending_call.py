"""A call that waits for another node, and the stream that it waits on, as the forwarder sees them.

Guarantees: no behaviour beyond what a call costs and where it stands.
Leaves to the caller: what is done with it, and when (dispatch/forwarding/forwarder).
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final, Protocol

from kvservice.dispatch.batch import Call
from kvservice.protocol.encoding import encode_commands
from kvservice.protocol.reply import Reply
from redan.raft.v1 import raft_pb2

CALL_BYTES: Final = 512
"""What a call costs besides its commands; so at most 131,072 calls wait."""

OLD_LEADER_SECONDS: Final = 0.4
"""How long a leader of an earlier term may take to tell what became of a write, from when the next one is known. If it
runs and hears the next one, it knows within some ms; one that is stopped says nothing for as long as it is."""
NO_TOUCH: Final = 1
"""Bit of ForwardCall.flags: the call does not count as a use of its keys (CLIENT NO-TOUCH)."""


class Link(Protocol):
    """A stream to one leader; it is told to wake when ``Forwarder.next_request`` has something for it."""

    def wake(self) -> None:
        """Take requests soon, until there is none. No call waits."""

    def close(self) -> None:
        """End the stream; nothing that comes over it counts any more."""


class OldLink:
    """A link that takes nothing more."""

    __slots__ = ("has_ended", "is_marked", "term")

    def __init__(self, term: int, is_marked: bool) -> None:
        self.term = term
        """The only one in which the leader may have taken what was sent on it."""
        self.is_marked = is_marked
        """Whether the log tells which of that it has."""
        self.has_ended = False


Dial = Callable[[str], Link]
"""Opens a link to a named node; ``Forwarder.opened`` or ``broken`` is to be called later, not in this call."""


class PendingCall:
    """A call and how far it is."""

    __slots__ = ("bytes", "call", "commands", "due_s", "is_in_doubt", "link", "parts", "replies", "since_ns")

    def __init__(self, call: Call, commands: bytes, due_s: float) -> None:
        self.call = call
        self.since_ns = call.arrived_ns
        """When it arrived here; grows from call to call of one caller, and is its place among them."""
        self.commands = commands
        """RESP of what is to be run; empty if nothing is."""
        self.bytes = len(commands) + CALL_BYTES
        self.link: Link | None = None
        """The link that it was given to."""
        self.parts: list[Reply] = []
        """The first replies, while they are not complete."""
        self.replies: list[Reply] | None = None if commands else call.with_refusals([])
        self.is_in_doubt = False
        """Whether the log could not tell the replies, so that ``replies`` says UNKNOWN."""
        self.due_s = due_s
        """When it has waited long enough."""

    def replace(self, call: Call) -> None:
        """Keep a call with errors in place of some of its commands."""
        self.call = call
        self.commands = encode_commands(call.admitted())
        if not self.commands:
            self.replies = call.with_refusals([])

    def message(self, call_id: int) -> raft_pb2.ForwardCall:
        """Return the call as the leader gets it; hot."""
        call, session = self.call, self.call.session
        flags = NO_TOUCH if session.no_touch else 0
        message = raft_pb2.ForwardCall(
            call_id=call_id, session_id=session.id, db=call.db, commands=self.commands, flags=flags
        )
        if session.forbids is not None:
            message.user = session.user
        return message


def arrival(item: tuple[int, PendingCall]) -> int:
    """Return the place of a call, given with its id, among those of its caller."""
    return item[1].since_ns
