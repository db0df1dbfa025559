"""A read-only view of the cluster for INFO, CLUSTER, ROLE, WAIT and /metrics.

Guarantees: the values were true on this node a moment ago. Only the leader knows the exact progress of other members.
Leaves to the caller: formatting the Redis replies (kvservice/node/commands).
"""

from __future__ import annotations

from kvservice.cluster.errors import Removed
from kvservice.cluster.liveness import PeerLiveness
from kvservice.cluster.members import Member, Members
from kvservice.dispatch.execution.divergence import Agreement, Divergence
from kvservice.dispatch.status import ReplicaStatus
from kvservice.node.components import MemberView, PeerView, Sighting
from kvservice.node.starting import StartingNode
from kvservice.state_machine.machine import Machine


class GroupView:
    """The cluster as one node sees it."""

    def __init__(
        self, machine: Machine, status: ReplicaStatus, divergence: Divergence, members: Members, liveness: PeerLiveness
    ) -> None:
        self._machine = machine
        self._status = status
        self._divergence = divergence
        self._members = members
        self._liveness = liveness
        self._views: tuple[object, list[MemberView]] = None, []
        """The last result of ``members``, with the state that it is of. Every tick of housekeeping asks for it."""

    @property
    def cluster_id(self) -> str:
        """Identity of the cluster; "" while the node is in none."""
        return self._members.cluster_id

    @property
    def role(self) -> str:
        """The node's role: leader, follower, candidate or learner."""
        node = self._status.node
        if self._members.is_learner:
            return "learner"
        return "follower" if isinstance(node, StartingNode) else node.raft.role.value

    @property
    def is_quarantined(self) -> bool:
        """Whether the node may have lost acknowledged entries, and does not vote until it has caught up."""
        return self._status.node.is_quarantined

    @property
    def is_removed(self) -> bool:
        """Whether the node is no longer a member, and refuses data commands."""
        return isinstance(self._status.refusal, Removed)

    @property
    def is_master(self) -> bool:
        """Whether clients that look for a writable node should use this one: it is not removed, cut off or diverged."""
        return not self.is_removed and not self._status.is_cut_off and self._divergence.refusal is None

    @property
    def durable_index(self) -> int:
        """Index of the last entry that is on this node's own disk."""
        node = self._status.node
        return 0 if isinstance(node, StartingNode) else node.raft.log.durable

    @property
    def agreement(self) -> str:
        """The result of comparing digests with all peers: equal, diverged or unknown. Unknown on a removed node."""
        return Agreement.UNKNOWN.value if self.is_removed else self._divergence.agreement.value

    def agreement_with(self, name: str) -> str:
        """The result of comparing digests with one member: equal, diverged or unknown."""
        return self._divergence.with_peer(name).agreement.value

    @property
    def checkpoint(self) -> tuple[int, int] | None:
        """Index and digest of the newest checkpoint that is sent to peers."""
        return self._machine.digests.checkpoint()

    @property
    def requests_remembered(self) -> int:
        """The number of replies kept for request-id deduplication."""
        return len(self._machine.request_ids)

    def members(self) -> list[MemberView]:
        """Return every member, voters first; this node alone before any are known."""
        if (state := self._members.state) != self._views[0]:
            self._views = state, self._new_views()
        return self._views[1].copy()

    def _new_views(self) -> list[MemberView]:
        return [
            MemberView(name, is_voter, at.resp, at.peer, at.resp_tls, at.cluster, at.cluster_tls, at.grpc, at.grpc_tls)
            for name, is_voter, at in self._members.rows() or [Member(self._members.name, True, self._members.own)]
        ]

    def sighting(self, name: str) -> Sighting:
        """Return this node's own view of another member's liveness and progress."""
        node = self._status.node
        if isinstance(node, StartingNode):
            return Sighting(False, 0)
        seen = self._liveness.sighting(name)
        if node.is_leader:
            progress = node.raft.progress.get(name)
            return seen._replace(is_active=progress.is_active, index=progress.match) if progress else Sighting(False, 0)
        if name == node.leader_id:
            index = max(seen.index, node.raft.leader_committed or 0)
            return seen._replace(is_active=node.has_recent_leader, index=index)
        return seen

    def peers(self) -> list[PeerView]:
        """Return the replication progress of the other members, sorted by name; empty except on the leader."""
        node = self._status.node
        if isinstance(node, StartingNode) or not node.is_leader:
            return []
        last_index = node.last_index
        divergence = self._divergence
        return [
            PeerView(
                name,
                progress.match,
                max(0, last_index - progress.match),
                progress.state.value,
                progress.is_active,
                divergence.with_peer(name).agreement.value,
            )
            for name, progress in sorted(node.raft.progress.items())
            if name != self._members.name
        ]
