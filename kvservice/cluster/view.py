"""A read-only view of the cluster for INFO, CLUSTER, ROLE, WAIT and /metrics.

Guarantees: the values were true on this node a moment ago. Only the leader knows the exact progress of other members.
Leaves to the caller: formatting the Redis replies (kvservice/node/commands).
"""

from __future__ import annotations

from kvservice.cluster.errors import Removed
from kvservice.cluster.liveness import PeerLiveness
from kvservice.cluster.members import Members
from kvservice.dispatch.divergence import Agreement
from kvservice.dispatch.service import Service
from kvservice.node.ports import MemberView, PeerView, Sighting
from kvservice.node.starting import StartingNode


class GroupView:
    """The cluster as one node sees it."""

    def __init__(self, service: Service, members: Members, hearing: PeerLiveness) -> None:
        self._service = service
        self._members = members
        self._hearing = hearing

    @property
    def cluster_id(self) -> str:
        """Identity of the cluster; "" while the node is in none."""
        return self._members.cluster_id

    @property
    def role(self) -> str:
        """The node's role: leader, follower, candidate or learner."""
        node = self._service.node
        if self._members.is_learner:
            return "learner"
        return "follower" if isinstance(node, StartingNode) else node.raft.role.value

    @property
    def is_quarantined(self) -> bool:
        """Whether the node may have lost acknowledged entries, and does not vote until it has caught up."""
        node = self._service.node
        return not isinstance(node, StartingNode) and node.raft.is_quarantined

    @property
    def is_removed(self) -> bool:
        """Whether the node is no longer a member, and refuses data commands."""
        return isinstance(self._service.refusal, Removed)

    @property
    def durable_index(self) -> int:
        """Index of the last entry that is on this node's own disk."""
        node = self._service.node
        return 0 if isinstance(node, StartingNode) else node.raft.log.durable

    @property
    def agreement(self) -> str:
        """The result of comparing digests with all peers: equal, diverged or unknown. Unknown on a removed node."""
        return Agreement.UNKNOWN.value if self.is_removed else self._service.divergence.agreement.value

    def agreement_with(self, name: str) -> str:
        """The result of comparing digests with one member: equal, diverged or unknown."""
        return self._service.divergence.with_peer(name).agreement.value

    @property
    def checkpoint(self) -> tuple[int, int] | None:
        """Index and digest of the newest checkpoint that is sent to peers."""
        return self._service.machine.digests.checkpoint()

    @property
    def requests_remembered(self) -> int:
        """The number of replies kept for request-id deduplication."""
        return len(self._service.machine.once)

    def members(self) -> list[MemberView]:
        """Return every member, voters first; this node alone before any are known."""
        rows = [
            MemberView(name, is_voter, at.resp, at.peer, at.resp_tls) for name, is_voter, at in self._members.rows()
        ]
        own = self._members.own
        return rows or [MemberView(self._members.name, True, own.resp, own.peer, own.resp_tls)]

    def sighting(self, name: str) -> Sighting:
        """Return this node's own view of another member's liveness and progress."""
        node = self._service.node
        if isinstance(node, StartingNode):
            return Sighting(False, 0)
        if node.is_leader:
            progress = node.raft.progress.get(name)
            return Sighting(False, 0) if progress is None else Sighting(progress.is_heard, progress.match)
        index = self._hearing.index_of(name)
        if name == node.leader_id:
            return Sighting(node.hears_leader, max(index, node.raft.leader_committed or 0))
        return Sighting(self._hearing.hears(name), index)

    def peers(self) -> list[PeerView]:
        """Return the replication progress of the other members, sorted by name; empty except on the leader."""
        node = self._service.node
        if isinstance(node, StartingNode) or not node.is_leader:
            return []
        last_index = node.last_index
        divergence = self._service.divergence
        return [
            PeerView(
                name,
                progress.match,
                max(0, last_index - progress.match),
                progress.state.value,
                progress.is_heard,
                divergence.with_peer(name).agreement.value,
            )
            for name, progress in sorted(node.raft.progress.items())
            if name != self._members.name
        ]
