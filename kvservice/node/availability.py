"""Which members Sentinel and cluster clients are sent to: the master of a shard, and the replicas that serve.

Every voter forwards commands to the leader, so one can stand in as the master while no leader is known.

Guarantees: the master is the leader or a voter. A node without a leader declares no other member failed, because it may
itself be the one that is cut off, and clients forget a failed node.
"""

from __future__ import annotations

from collections.abc import Sequence
from enum import Enum, auto
from typing import NamedTuple

from kvservice.node.components import MemberView, Sighting


class Health(Enum):
    """What clients are told about a member."""

    UP = auto()
    PRESUMED_UP = auto()
    """Not heard by a node that is cut off. If anything serves, it is such a member."""
    SUSPECTED = auto()
    """Not heard during an election, or in a shard that cannot be reached."""
    FAILED = auto()

    @property
    def is_offered(self) -> bool:
        """Whether clients should connect to the member."""
        return self in (Health.UP, Health.PRESUMED_UP)


class Observer(NamedTuple):
    """The position from which a node judges the members of one shard."""

    leader: str | None
    """The leader of that shard, if one is known."""
    is_isolated: bool
    """Whether the node is cut off and has no leader."""
    own_name: str | None = None
    """The node's name, if it is in that shard."""

    def health_of(self, member: MemberView, seen: Sighting) -> Health:
        """Judge a member."""
        if seen.is_active:
            # A client that reads stale here has chosen to go on in a partition.
            serves_reads = seen.is_serving or (seen.reads_stale and member.name == self.own_name)
            return Health.UP if serves_reads or member.name == self.leader else Health.FAILED
        if self.is_isolated and member.is_voter:
            return Health.PRESUMED_UP
        return Health.SUSPECTED if self.leader in (None, member.name) else Health.FAILED

    def master_among(self, members: Sequence[tuple[MemberView, Sighting]], client_id: int) -> MemberView | None:
        """Return the leader, or else the best voter; None if there is neither among the members."""

        def rank(member: MemberView, seen: Sighting) -> tuple[bool, ...]:
            is_myself = member.name == self.own_name
            # The members that an isolated node hears are on its side of the partition.
            nearness = (seen.is_active, is_myself) if self.is_isolated else (not seen.is_serving, not is_myself)
            return member.name != self.leader, seen.reads_stale, *nearness

        ranks = {each: rank(each, seen) for each, seen in members if each.is_voter or each.name == self.leader}
        best = [member for member in ranks if ranks[member] == min(ranks.values())]
        # One of the silent members may be dead, so a client that connects again gets another.
        return best[client_id % len(best) if self.is_isolated else 0] if best else None
