"""A connection to the cluster port, whose client routes its commands to the shards itself.

The state machine refuses a command for another shard with ``Moved``, and knows only the slot. This class adds the
address, wherever the refusal came from: admission, a command that ran after its slot had left, or a wait that ended.
On a follower, writes are redirected to the leader (dispatch/admission/replica_redirects).
"""

from __future__ import annotations

import asyncio

from kvservice.errors import Moved
from kvservice.gateway.connection import Connection
from kvservice.node.cluster_layout import redirection
from kvservice.protocol.reply import ErrorReply, Reply
from kvservice.protocol.session import Routing


class ClusterConnection(Connection):
    """The session and asyncio protocol of one Redis Cluster client."""

    routing = Routing.REDIRECTED

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Register the session."""
        self.follow_leader()
        super().connection_made(transport)

    def follow_leader(self) -> None:
        """Note whether this node is the leader. Call this whenever that may have changed."""
        is_on_replica = not self._this_node.consensus.is_leader
        if is_on_replica != self.is_on_replica:
            self.is_on_replica, self.is_sent_to_master = is_on_replica, False
            self.update_flags()
            self.permissions_changed()

    def deliver(self, replies: list[Reply]) -> None:
        """Send replies. Hot path."""
        if ErrorReply in map(type, replies):
            replies = self._redirected(replies)
        super().deliver(replies)

    def _redirected(self, replies: list[Reply]) -> list[Reply]:
        node = self._this_node
        return [
            ErrorReply(redirection(node, self, reply.cause.slot))
            if type(reply) is ErrorReply and isinstance(reply.cause, Moved)
            else reply
            for reply in replies
        ]
