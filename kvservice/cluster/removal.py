"""Detects that this node was removed from its cluster, and stops it from serving.

No member sends anything to a removed node, which may never have received the entry that removed it. So a node without a
leader asks the other members, every ASK_TICKS, whether they have a leader and a configuration without it. Applying such
a configuration proves nothing: a joining node replays configurations from before it was added.

Guarantees: a removed node logs the fact, refuses data commands at once instead of waiting for a leader, is not ready,
and does not campaign. All of that ends when a leader contacts it again.
Leaves to the caller: reporting ticks, and asking the members (cluster/peer_plane).
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Final

from kvservice.cluster.errors import Removed
from kvservice.observability.logs import Event, Log

if TYPE_CHECKING:
    from kvservice.cluster.members import Members
    from kvservice.dispatch.status import ReplicaStatus
    from replication.node import Node

ASK_TICKS: Final = 200
"""Two seconds without a leader, several elections: time to ask whether the others have one without this node."""

log = Log("cluster")


class Removal:
    """Tracks whether this node was removed."""

    def __init__(self, status: ReplicaStatus, members: Members, ask: Callable[[], None]) -> None:
        # ask: starts asking the other members; the result arrives through `answered`.
        self._status = status
        self._members = members
        self._ask = ask
        self._leaderless_ticks = 0
        self._is_removed = False
        self._refusal = Removed()

    @property
    def is_removed(self) -> bool:
        """Whether the node is no longer a member."""
        return self._is_removed

    @property
    def refusal(self) -> Removed | None:
        """The error for data commands; None unless the node was removed."""
        return self._refusal if self._is_removed else None

    def passed(self, node: Node, ticks: int) -> None:
        """Advance by this many ticks of 10 ms."""
        if node.leader_id is not None:
            self._leaderless_ticks = 0
            if self._is_removed and self._members.name in self._members:
                self._belong()
            return
        asked = self._leaderless_ticks // ASK_TICKS
        self._leaderless_ticks += ticks
        if self._leaderless_ticks // ASK_TICKS > asked and not self._is_removed:
            self._ask()

    def answered(self, node: Node, *, is_removed: bool) -> None:
        """Process the members' answer. It is ignored if a leader has appeared meanwhile."""
        if is_removed and node.leader_id is None:
            node.raft.is_removed = True
            self._leave()

    def _leave(self) -> None:
        if self._is_removed:
            return
        self._is_removed = True
        log.error(Event.REMOVED_FROM_CLUSTER, cluster=self._members.cluster_id)
        if self._status.refusal is None:
            self._status.refusal = self._refusal

    def _belong(self) -> None:
        self._is_removed = False
        if self._status.refusal is self._refusal:
            self._status.refusal = None
