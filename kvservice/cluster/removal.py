"""Detects that this node was removed from its cluster, and stops it from serving.

No member sends anything to a removed node, which may never have received the entry that removed it. So a node without a
leader asks the other members whether they have a leader and a configuration without it: soon after it has lost its
leader, and then every ASK_TICKS. Applying such a configuration proves nothing: a joining node replays configurations
from before it was added.

Guarantees: a removed node logs the fact, refuses data commands at once instead of waiting for a leader, is not ready,
and does not campaign. It closes its clients' connections, so that pools connect to a member. All of that ends when a
leader contacts it again. It never asks to be added again.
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
EARLY_TICKS: Final = (10, 50)
"""Additional questions after a leader was lost, because the clients of a removed node wait until it knows."""
DISCONNECT_TICKS: Final = 100
"""A load balancer may keep sending clients to a removed node for a while."""

log = Log("cluster")


class Removal:
    """Tracks whether this node was removed."""

    def __init__(self, status: ReplicaStatus, members: Members, ask: Callable[[], None]) -> None:
        # ask: starts asking the other members; the result arrives through `answered`.
        self._status = status
        self._members = members
        self._ask = ask
        self._leaderless_ticks = 0
        self._had_leader = False
        self.is_removed = False
        self._refusal = Removed()

    @property
    def refusal(self) -> Removed | None:
        """The error for data commands; None unless the node was removed."""
        return self._refusal if self.is_removed else None

    @property
    def is_early(self) -> bool:
        """Whether the leader was lost so recently that an election may still be running."""
        return self._leaderless_ticks < ASK_TICKS

    @property
    def ticks_until_due(self) -> int:
        """The ticks until the next early question; ASK_TICKS if none is due."""
        ticks = self._leaderless_ticks
        return next((due - ticks for due in EARLY_TICKS if self._had_leader and 0 < ticks < due), ASK_TICKS)

    def passed(self, node: Node, ticks: int) -> None:
        """Advance by this many ticks of 10 ms."""
        if node.leader_id is not None:
            self._leaderless_ticks = 0
            self._had_leader = True
            if self.is_removed and self._members.name in self._members:
                self._belong()
            return
        before, now = self._leaderless_ticks, self._leaderless_ticks + ticks
        self._leaderless_ticks = now
        if self.is_removed:
            if now // DISCONNECT_TICKS > before // DISCONNECT_TICKS:
                self._disconnect(is_repeated=True)
        elif now // ASK_TICKS > before // ASK_TICKS or (
            self._had_leader and any(before < due <= now for due in EARLY_TICKS)
        ):
            self._ask()

    def answered(self, node: Node, *, is_removed: bool) -> None:
        """Process the members' answer. It is ignored if a leader has appeared meanwhile."""
        if is_removed and node.leader_id is None:
            node.set_removed()
            self._leave()

    def _leave(self) -> None:
        if self.is_removed:
            return
        self.is_removed = True
        log.error(Event.REMOVED_FROM_CLUSTER, cluster=self._members.cluster_id)
        if self._status.refusal is None:
            self._status.refusal = self._refusal
        self._disconnect(is_repeated=False)

    def _disconnect(self, *, is_repeated: bool) -> None:
        for listener in self._status.on_removed:
            listener(is_repeated)

    def _belong(self) -> None:
        self.is_removed = False
        if self._status.refusal is self._refusal:
            self._status.refusal = None
