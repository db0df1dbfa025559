"""The part of the readiness probe that depends on the Raft state.

Guarantees: a node is not ready if it knows no leader or lags by more than LAG_ENTRIES_MAX entries. A node that has not
yet received the leader's commit index counts as lagging. Each reason disappears with its cause.
Leaves to the caller: checking membership, draining, disk failure, and progress over time (health/progress).
"""

from __future__ import annotations

from typing import Final

from replication.node import Node

LAG_ENTRIES_MAX: Final = 1000
"""Far above the lag of a healthy follower, which is one heartbeat interval's worth: some 40 entries at 400 a second,
about the highest rate of three nodes on two cores. A follower that was down for three seconds at that rate exceeds it.
"""
CATCHING_UP: Final = "catching up"
LOADING_SNAPSHOT: Final = "loading a snapshot"
AWAITING_PROMOTION: Final = "awaiting promotion"
"""The reason of a learner with ``promote_learners`` (cluster/promotion)."""


def reasons_of(node: Node | None) -> list[str]:
    """Return why clients should not be sent to a node whose log is read; empty when they should."""
    if node is None:
        return ["no leader"]
    reasons = []
    if node.leader_id is None:
        # Do not report lag: there is no leader to catch up with, and the last one's commit index is stale.
        reasons.append("no leader")
    else:
        lag = node.lag_entries
        if lag is None or lag > LAG_ENTRIES_MAX:
            reasons.append(CATCHING_UP)
    if node.raft.is_quarantined:
        reasons.append("quarantined")
    if node.is_restoring:
        reasons.append(LOADING_SNAPSHOT)
    return reasons
