"""Collects a long reply that the leader sends in pieces.

A message between nodes exists in three copies while it is received, and the receiver cannot refuse it. Pieces count as
client buffers (node/client_buffers) while they arrive, so a follower that is short of memory makes room or drops them.

Guarantees: a reply whose pieces were dropped becomes ``ReplyTooLong``.
Leaves to the caller: calling ``finish`` or ``discard``.
"""

from __future__ import annotations

from kvservice.dispatch.forwarding.replies_for_peers import TOO_LONG
from kvservice.node.client_buffers import ClientBuffers
from kvservice.protocol.reply import Reply
from kvservice.protocol.reply_codec import decode_replies


class ArrivingReply:
    """The pieces of one encoded reply."""

    def __init__(self, buffers: ClientBuffers, address: str) -> None:
        self.address = address
        self._buffers = buffers
        self._encoded: bytearray | None = bytearray()
        """None once the pieces are dropped."""

    def add(self, piece: bytes) -> None:
        """Append a piece. That may evict this reply, or other clients."""
        if self._encoded is not None:
            self._encoded += piece
            self._buffers.hold(self, len(self._encoded))

    def evict(self) -> None:
        """Drop the pieces, and those that follow."""
        self._encoded = None

    def discard(self) -> None:
        """Free the pieces, because the reply is no longer awaited."""
        self.evict()
        self._buffers.hold(self, 0)

    def finish(self, last_piece: bytes) -> tuple[list[Reply], int]:
        """Return the reply, in a list, and the size of its encoding. Raises RepliesDamaged."""
        encoded = self._encoded
        self.discard()
        if encoded is None:
            return [TOO_LONG], 0
        encoded += last_piece
        return decode_replies(encoded), len(encoded)
