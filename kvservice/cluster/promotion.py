"""Promotes learners automatically, for the setting ``promote_learners``.

The learner's own setting decides, so the result does not depend on which node leads. A learner that has caught up asks
for its vote in the status that it broadcasts once a second (cluster/containment). The leader promotes all learners that
ask in one change, which is a joint change if there are several.

A sole voter waits until two learners ask. A cluster of two voters stops when either of them fails, so it would be less
available than before. Through the joint configuration, one voter becomes three without ever being two.

Guarantees: a promoted learner has all entries that were committed at the previous check. It had reported that it is
neither in quarantine nor diverged. Only ordinary configuration entries are written, which every version can read.
Leaves to the caller: calling ``check`` once a second.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from msgspec.structs import replace

from kvservice.cluster.containment import Containment
from kvservice.cluster.readiness import reasons_of
from kvservice.dispatch.lag import Lag
from replication.core.membership import PROMOTE, Change
from replication.node import Node

PROMOTING_LEVEL: Final = 3
"""A leader that supports this feature level promotes learners that ask. Earlier versions ignore the request."""


class Promotion:
    """Asks for this node's vote while it is a learner, and grants the requests of others while it leads."""

    def __init__(
        self, node: Node, lag: Lag, containment: Containment, announced_by: Callable[[str], int], *, is_enabled: bool
    ) -> None:
        # announced_by: the feature level that a peer last announced; 0 if unknown. is_enabled: this node's setting.
        self._node = node
        self._lag = lag
        self._containment = containment
        self._announced_by = announced_by
        self._is_enabled = is_enabled
        self._previous_commit_index: int | None = None

    @property
    def is_awaited(self) -> bool:
        """Whether this node expects a vote that it does not have yet. It is not ready until then.

        It expects none from a leader of an earlier version. A rolling upgrade waits for each node to be ready, and
        would never get as far as that leader.
        """
        configuration, name, leader = self._node.configuration, self._containment.name, self._node.leader_id
        # Until the joint configuration is left, the cluster still depends on a majority of the old voters.
        is_new_voter = configuration.is_joint and name in configuration.voters and name not in configuration.outgoing
        if not self._is_enabled or leader is None or not (configuration.is_learner(name) or is_new_voter):
            return False
        return not 0 < self._announced_by(leader) < PROMOTING_LEVEL

    def check(self) -> None:
        """Update this node's request, and as the leader propose the promotions that are due."""
        node, containment = self._node, self._containment
        is_learner = node.configuration.is_learner(containment.name)
        containment.status = replace(
            containment.status, wants_vote=self._is_enabled and is_learner and not reasons_of(node, self._lag)
        )
        goal, self._previous_commit_index = self._previous_commit_index, node.commit_index
        if not node.is_leader or goal is None:
            return
        due = [name for name in node.configuration.learners if self._is_due(name, goal)]
        if len(due) >= (2 if node.is_sole_voter else 1):
            # If the change is refused or lost, a later check proposes it again.
            node.change([Change(PROMOTE, name) for name in due], lambda _error: None)

    def _is_due(self, learner: str, goal: int) -> bool:
        status, progress = self._containment.status_of(learner), self._node.raft.progress.get(learner)
        if status is None or not status.wants_vote or status.is_contained or status.is_repairing:
            return False
        return progress is not None and progress.is_active and progress.match >= goal
