"""Collects a long reply that the leader sends in pieces.

A message between nodes exists in three copies while it is received, and the receiver cannot refuse it. Pieces count
towards the node's memory (node/reply_memory) while they arrive, so a follower that would die of them drops them.

Guarantees: a reply whose pieces were dropped becomes ``ReplyTooLarge``.
Leaves to the caller: calling ``finish`` or ``discard``.
"""

from __future__ import annotations

from kvservice.node.reply_memory import ReplyMemory
from kvservice.protocol.reply import Reply
from kvservice.protocol.reply_codec import decode_replies
from kvservice.state_machine.reply_budget import DROPPED


class ArrivingReply:
    """The pieces of one encoded reply."""

    taken_bytes = None

    def __init__(self, memory: ReplyMemory, address: str) -> None:
        self.address = address
        self._memory = memory
        self._encoded: bytearray | None = bytearray()
        """None once the pieces are dropped."""

    def add(self, piece: bytes) -> None:
        """Append a piece. That may evict this reply, or other clients."""
        if self._encoded is not None:
            self._encoded += piece
            self._memory.hold(self, len(self._encoded))

    def evict(self) -> None:
        """Drop the pieces, and those that follow."""
        self._encoded = None

    def discard(self) -> None:
        """Free the pieces, because the reply is no longer awaited."""
        self.evict()
        self._memory.hold(self, 0)

    def finish(self, last_piece: bytes) -> tuple[list[Reply], int]:
        """Return the reply, in a list, and the size of its encoding. Raises RepliesDamaged."""
        encoded = self._encoded
        self.discard()
        if encoded is None:
            return [DROPPED], 0
        encoded += last_piece
        return decode_replies(encoded), len(encoded)
