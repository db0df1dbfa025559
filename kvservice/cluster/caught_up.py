"""The rule that says when a learner has caught up. Both `redan ctl promote` and automatic promotion follow it.

Storing the log is not enough: a voter that has yet to apply it serves nothing when it is elected. So the leader works
in rounds. A round begins with the leader's applied index as its goal, and a learner has caught up if it reports that
index as applied before the round is over. A learner that is slower gets the next round, with a new goal.

Guarantees: a learner that has caught up has applied all that the leader had applied at most ROUND_SECONDS earlier.
Leaves to the caller: calling ``advance`` before each question, and only while the node leads.
Reference: Raft thesis, section 4.2.1.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from kvservice.dispatch.execution.lag import NOT_READY_MS
from replication.node import Node

ROUND_SECONDS: Final = NOT_READY_MS / 1000
"""A node that is further behind is not ready. This includes the second that a report may take."""


class CatchUpRounds:
    """The rounds of one wait for learners."""

    def __init__(self, node: Node, applied_by: Callable[[str], int], now_s: float) -> None:
        # applied_by: the index that a peer last reported as applied.
        self._node = node
        self._applied_by = applied_by
        self._began_s = now_s
        self.goal = node.applied_index

    def advance(self, now_s: float) -> None:
        """Begin the next round if this one is over."""
        if now_s - self._began_s >= ROUND_SECONDS:
            self._began_s, self.goal = now_s, self._node.applied_index

    def reached_by(self, learner: str) -> int:
        """Return the last index that a learner has both stored and applied."""
        progress = self._node.raft.progress.get(learner)
        return 0 if progress is None else min(progress.match, self._applied_by(learner))

    def has_caught_up(self, learner: str) -> bool:
        """Return whether a learner responds, and has reached the goal of this round."""
        progress = self._node.raft.progress.get(learner)
        return progress is not None and progress.is_active and self.reached_by(learner) >= self.goal
