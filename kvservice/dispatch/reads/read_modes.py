"""Decides whether a read may skip the ReadIndex round, and whether it may be stale.

    the read is                                        it skips the round
    on the only voter                                  always
    stale, by the node's mode or by its own request    always
    a client's, and follows the node's mode            under this node's lease, if the mode has one
    any other                                          never

No read is stale while its session has a watch, which does not cover the changes before it began.
The last row has the requests for READ_MODE_LINEARIZABLE, the reads of the node itself, and those of other nodes and
shards. They must not depend on clocks. A follower's batch may contain any of them, so no lease confirms one.

Leaves to the caller: asking only after the read has arrived. The lease of `follower-lease` covers only some keys, and
dispatch/reads/local_reads finds out which.
"""

from __future__ import annotations

from typing import Final

from kvservice.dispatch.status import ReplicaStatus
from kvservice.protocol.session import Kind, Session

CLIENTS: Final = (Kind.CONNECTION, Kind.CALL, Kind.PROXY)


def may_use_lease(session: Session) -> bool:
    """Return whether a session's reads may rely on a lease of this node. Hot path."""
    return session.is_stale is None and session.kind in CLIENTS


class ReadModes:
    """The read mode of one node, and those of its sessions."""

    def __init__(self, read_mode: str, status: ReplicaStatus) -> None:
        self.is_stale_by_default = read_mode == "stale"
        self._status = status

    def is_stale(self, session: Session) -> bool:
        """Return whether a session reads the applied state at the time of its last entry, however old. Hot path."""
        return (self.is_stale_by_default if session.is_stale is None else session.is_stale) and not session.watch

    def skips_round(self, session: Session) -> bool:
        """Return whether a session may read the applied state now. Hot path."""
        node = self._status.node
        return node.reads_at_once or self.is_stale(session) or (node.has_leader_lease and may_use_lease(session))

    def skips_round_on_leader(self, session: Session) -> bool:
        """Return the same for a read that must not be stale."""
        node = self._status.node
        return node.reads_at_once or (node.has_leader_lease and may_use_lease(session))

    def skips_round_by_default(self) -> bool:
        """Return the same for every client that follows the node's mode, as those of the compiled front do."""
        node = self._status.node
        return node.reads_at_once or self.is_stale_by_default or node.has_leader_lease

    def skips_round_for(self, follower: str) -> bool:
        """Return whether the leader's commit index is a read index for a batch that a follower has sent. Hot path."""
        node = self._status.node
        return node.reads_at_once or node.confirms_reads_of(follower)
