"""The forwarder's records of a pending call and of a link to the leader.

Leaves to the caller: all decisions (dispatch/forwarding/forwarder).
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final, Protocol

from kvservice.dispatch.batch import Call
from kvservice.dispatch.forwarding.arriving_reply import ArrivingReply
from kvservice.errors import NotAppliedError
from kvservice.node.reply_memory import ReplyMemory
from kvservice.protocol.authors import encode_authors
from kvservice.protocol.encoding import encode_commands
from kvservice.protocol.reply import Reply
from kvservice.protocol.reply_codec import decode_replies
from redan.raft.v1 import raft_pb2

CALL_BYTES: Final = 512
"""The memory of a call besides its commands. It limits the pending calls to 131,072."""

OLD_LEADER_SECONDS: Final = 0.4
"""How long an old leader may take to report the outcome of a write, from when the next leader is known. A running one
knows within milliseconds, and a stopped one is not worth waiting for."""
NO_TOUCH: Final = 1
"""Bit of ForwardCall.flags: the call does not count as a use of its keys (CLIENT NO-TOUCH)."""
SKIPS_SLOW_LOG: Final = 2
"""Bit of ForwardCall.flags: the call is left out of the slow log."""
TRACKS_SCRIPTS: Final = 4
"""Bit of ForwardCall.flags: the leader is to report the keys that the scripts read."""
IS_SHARED: Final = 8
"""Bit of ForwardCall.flags: the commands are from several clients, so the log is to keep each short reply, and an error
in place of each long one."""
IS_ORDERED: Final = 16
"""Bit of ForwardCall.flags: the session is ordered (protocol/ordering)."""


class Link(Protocol):
    """A stream to one leader. It is woken when ``Forwarder.next_request`` has something for it."""

    def wake(self) -> None:
        """Schedule taking requests until there is none. This never blocks."""

    def close(self) -> None:
        """End the stream, and ignore further responses."""


class OldLink:
    """A retired link, on which nothing more is sent."""

    __slots__ = ("has_ended", "is_marked", "may_reply", "term", "waits_for_log")

    def __init__(self, term: int) -> None:
        self.term = term
        """The only term in which the leader may have accepted its calls."""
        self.is_marked = True
        """Whether this node will find its calls in origin headers. False once a snapshot has replaced entries."""
        self.has_ended = False
        self.waits_for_log = True
        """False once this node's log has stopped advancing. Its batches then time out even if the leader stays."""
        self.may_reply = True
        """Whether calls whose replies are not in the log still wait for this leader, which sends them in a transfer."""


Dial = Callable[[str], Link]
"""Opens a link to a named node; ``Forwarder.opened`` or ``broken`` is to be called later, not in this call."""


class PendingCall:
    """A call and its progress."""

    __slots__ = (
        "arriving", "bytes", "call", "commands", "due_s", "is_in_doubt", "is_tracked", "lacks_report", "link",
        "may_have_run", "parts", "replies", "since_ns", "work_ns",
    )  # fmt: skip

    def __init__(self, call: Call, commands: bytes, due_s: float) -> None:
        self.call = call
        self.since_ns = call.arrived_ns
        """When it arrived here, which orders the calls of a session."""
        self.commands = commands
        """RESP of what is to be run; empty if nothing is."""
        self.bytes = len(commands) + CALL_BYTES
        self.link: Link | None = None
        """The link that it was given to."""
        self.may_have_run = False
        """Whether it has left this node, and neither the leader nor the log has shown that it was not applied."""
        self.parts: list[Reply] = []
        """The first replies, while they are not complete."""
        self.arriving: ArrivingReply | None = None
        """The reply that follows them, while it comes in pieces."""
        self.replies: list[Reply] | None = None if commands else call.with_refusals([])
        self.is_in_doubt = False
        """Whether the log has the call but the leader knows more. ``replies`` then holds what to answer without it."""
        self.is_tracked = call.session.on_script_reads is not None and call.has_scripts
        """Whether client tracking needs the keys that its scripts read (dispatch/forwarding/script_reads)."""
        self.lacks_report = False
        """Whether ``replies`` have come without a report of these keys."""
        self.work_ns = 0
        """How long its commands have run on the leader; 0 if that has not reported it."""
        self.due_s = due_s
        """When it stops waiting for a leader."""

    @property
    def is_safe_to_retry(self) -> bool:
        """Whether none of its remaining commands can have changed anything."""
        return not (self.may_have_run and self.call.has_writes)

    def refuse(self, error: NotAppliedError) -> None:
        """Replace its commands by an error which says that they were not applied."""
        assert self.is_safe_to_retry, "a call is refused although it may have been applied"
        self.replace(self.call.refused(error))

    def replace(self, call: Call) -> None:
        """Keep a call with errors in place of some of its commands."""
        self.call = call
        self.commands = encode_commands(call.admitted())
        if not self.commands:
            self.replies = call.with_refusals([])

    def add_piece(self, piece: bytes, memory: ReplyMemory) -> None:
        """Keep a piece of a long reply, unless its client has gone. That must not cost other clients their room."""
        session = self.call.session
        self.arriving = self.arriving or ArrivingReply(memory, session.address or "several clients")
        if session.is_closed:
            self.arriving.discard()
        else:
            self.arriving.add(piece)

    def decode(self, encoded: bytes) -> tuple[list[Reply], int]:
        """Return the replies that these bytes complete, and about their size. Raises RepliesDamaged. Hot path."""
        if self.arriving is None:
            return decode_replies(encoded), len(encoded)
        arriving, self.arriving = self.arriving, None
        return arriving.finish(encoded)

    def discard_pieces(self) -> None:
        """Free the reply that is arriving, if there is one."""
        if self.arriving is not None:
            self.arriving.discard()
            self.arriving = None

    def message(self, call_id: int) -> raft_pb2.ForwardCall:
        """Return the call as the leader gets it, but without its commands. Hot path."""
        call = self.call
        session = self.call.session
        flags = (NO_TOUCH if session.no_touch else 0) | (SKIPS_SLOW_LOG if session.skips_slow_log else 0)
        if session.is_ordered:
            flags |= IS_ORDERED
        elif self.is_tracked:
            flags |= TRACKS_SCRIPTS
        elif session.is_shared:
            flags |= IS_SHARED
        authors = encode_authors(session, session.authors_of(call.commands))
        message = raft_pb2.ForwardCall(call_id=call_id, session_id=session.id, db=call.db, flags=flags, authors=authors)
        if session.forbids is not None:
            message.user = session.user
        return message


def arrival(item: tuple[int, PendingCall]) -> int:
    """Return the sort key of a call, given with its id, among its session's calls."""
    return item[1].since_ns
