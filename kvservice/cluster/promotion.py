"""Promotes learners automatically.

The learner's own settings decide, so the result does not depend on which node leads. A learner that is ready asks for
its vote in the status that it broadcasts (cluster/containment). The leader promotes all learners that ask and have
caught up (cluster/caught_up) in one change, which is a joint change if there are several.

A sole voter waits until two learners ask. A cluster of two voters stops when either of them fails, so it would be less
available than before. Through the joint configuration, one voter becomes three without ever being two.

A learner is not ready while its vote is due, so that a cluster whose nodes are all ready is as safe as it looks.

By default, a learner does not ask if its memory is so small that the cluster would then refuse writes
(cluster/voter_memory).

Guarantees: a promoted learner had reported that it is neither in quarantine nor diverged. Only ordinary configuration
entries are written.
Leaves to the caller: calling ``check`` once a second, and broadcasting the status.
"""

from __future__ import annotations

from collections.abc import Callable
from enum import Enum, auto
from typing import Final

from msgspec.structs import replace

from kvservice.cluster.caught_up import CatchUpRounds
from kvservice.cluster.containment import SILENT_CHECKS, Containment
from kvservice.cluster.readiness import reasons_of
from kvservice.dispatch.execution.lag import Lag
from kvservice.observability.logs import Event, Log
from kvservice.settings.config import Config
from replication.core.membership import PROMOTE, Change
from replication.node import Node

TOO_SMALL: Final = (
    "the keys exceed the default maxmemory of this node, so with its vote the cluster would refuse writes. Give it "
    "more memory, or set maxmemory"
)

log = Log("cluster")


class Vote(Enum):
    """What a node does about its vote while it is a learner."""

    UNWANTED = auto()
    WANTED = auto()
    """It asks for its vote. If it has to wait for a second learner, it is ready meanwhile."""
    REQUIRED = auto()
    """It asks for its vote, and is not ready without it."""


def vote_of(config: Config, *, has_note: bool) -> Vote:
    """Return what the settings say. ``has_note`` is from cluster/promotion_note."""
    if config.promote_learners == "yes":
        return Vote.REQUIRED
    return Vote.WANTED if config.promote_learners == "auto" and has_note and not config.read_replica else Vote.UNWANTED


class Promotion:
    """Asks for this node's vote while it is a learner, and grants the requests of others while it leads."""

    def __init__(
        self,
        node: Node,
        lag: Lag,
        containment: Containment,
        now_s: Callable[[], float],
        vote: Vote,
        would_stop_writes: Callable[[], bool],
    ) -> None:
        # would_stop_writes: returns whether the keys exceed the default maxmemory only once this node is a voter.
        self._node = node
        self._lag = lag
        self._containment = containment
        self._now_s = now_s
        self._vote = vote
        self._rounds: CatchUpRounds | None = None
        self._checks = 0
        self._would_stop_writes = would_stop_writes
        self._has_warned = False
        self._has_served_alone = False
        """Whether this node has been ready as a lone learner. It keeps its clients when a second one joins."""
        containment.status = replace(containment.status, expects_vote=vote is not Vote.UNWANTED)

    # -- on a learner --------------------------------------------------------------------------------------------------

    @property
    def is_awaited(self) -> bool:
        """Whether this node expects a vote that it does not have yet. It is not ready until then."""
        if self._vote is Vote.UNWANTED or self._node.leader_id is None or not self._lacks_vote:
            return False
        return not (self._has_served_alone or self._is_alone)

    @property
    def _lacks_vote(self) -> bool:
        configuration, name = self._node.configuration, self._containment.name
        # Until the joint configuration is left, the cluster still depends on a majority of the old voters.
        is_new_voter = configuration.is_joint and name in configuration.voters and name not in configuration.outgoing
        return configuration.is_learner(name) or is_new_voter

    @property
    def _is_alone(self) -> bool:
        """Whether this learner may be ready, because there is no second one with which it could be promoted."""
        configuration = self._node.configuration
        if self._vote is not Vote.WANTED or len(configuration.voters) > 1 or configuration.is_joint:
            return False
        return not any(self._may_ask(name) for name in configuration.learners if name != self._containment.name)

    def _may_ask(self, learner: str) -> bool:
        status = self._containment.status_of(learner)
        if status is None:
            # A node that has just started cannot tell whether the other one is down.
            return self._checks <= SILENT_CHECKS
        return (status.expects_vote or status.wants_vote) and not status.is_contained

    def update_request(self) -> bool:
        """Ask for the vote if this node is a learner that is ready otherwise; return whether the status has changed."""
        node, containment = self._node, self._containment
        is_learner = node.configuration.is_learner(containment.name)
        wants_vote = self._vote is not Vote.UNWANTED and is_learner and not reasons_of(node, self._lag)
        if wants_vote and self._is_alone:
            self._has_served_alone = True
        elif self._has_served_alone and not self._lacks_vote:
            self._has_served_alone = False
        if wants_vote and self._vote is Vote.WANTED and self._would_stop_writes():
            wants_vote = False
            if not self._has_warned:
                self._has_warned = True
                log.warning(Event.VOTE_WITHHELD, text=TOO_SMALL)
        if wants_vote == containment.status.wants_vote:
            return False
        containment.status = replace(containment.status, wants_vote=wants_vote)
        return True

    # -- on the leader -------------------------------------------------------------------------------------------------

    def promote_due(self) -> None:
        """As the leader, propose the promotions that are due."""
        node = self._node
        asking = [name for name in node.configuration.learners if node.is_leader and self._asks(name)]
        needed = 2 if node.is_sole_voter else 1
        if len(asking) < needed:
            self._rounds = None
            return
        rounds = self._rounds = self._rounds or CatchUpRounds(node, self._containment.applied_by, self._now_s())
        rounds.advance(self._now_s())
        if len(due := [name for name in asking if rounds.has_caught_up(name)]) >= needed:
            # If the change is refused or lost, a later call proposes it again.
            node.change([Change(PROMOTE, name) for name in due], lambda _error: None)

    def _asks(self, learner: str) -> bool:
        status = self._containment.status_of(learner)
        return status is not None and status.wants_vote and not status.is_contained and not status.is_repairing

    def check(self) -> None:
        """Do the work of both roles. Calling its parts in between only makes a promotion come sooner."""
        self._checks += 1
        self.update_request()
        self.promote_due()
