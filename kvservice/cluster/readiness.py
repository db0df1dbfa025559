"""The part of the readiness probe that depends on the Raft state.

Guarantees: a node is not ready if it knows no leader or is far behind (dispatch/execution/lag). Each reason disappears
with its cause.
Leaves to the caller: checking membership, draining and disk failure, and comparing with other nodes (health/monitor).
"""

from __future__ import annotations

from typing import Final

from kvservice.dispatch.execution.lag import Lag
from replication.node import Node

CATCHING_UP: Final = "catching up"
LOADING_SNAPSHOT: Final = "loading a snapshot"
AWAITING_PROMOTION: Final = "awaiting promotion"
"""The reason of a learner whose vote is due (cluster/promotion)."""


def reasons_of(node: Node | None, lag: Lag) -> list[str]:
    """Return why clients should not be sent to a node whose log is read; empty when they should."""
    if node is None:
        return ["no leader"]
    reasons = []
    if node.leader_id is None:
        # Do not report lag: there is no leader to catch up with, and the last one's commit index is stale.
        reasons.append("no leader")
    elif not node.is_restoring:
        lag.measure()
        if lag.is_far_behind():
            reasons.append(CATCHING_UP)
    if node.raft.is_quarantined:
        reasons.append("quarantined")
    if node.is_restoring:
        reasons.append(LOADING_SNAPSHOT)
    return reasons
