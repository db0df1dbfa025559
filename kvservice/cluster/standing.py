"""Where a node stands among the states of its cluster, by the digests that it has compared. Pure.

The state that counts is that of a majority of the voters. Where no majority is known to agree (two nodes, three
different states, a voter that is down) it is the leader's, because that is what clients have been told.

Guarantees: peers of an earlier version count like any other, since only their digests are needed. That two nodes were
equal counts only if it was found at or behind the newest difference.
Leaves to the caller: what a node does about it (cluster/containment).
"""

from __future__ import annotations

from enum import Enum, auto

from kvservice.dispatch.divergence import Agreement, Divergence
from replication.core.membership import Configuration
from replication.core.quorum import committed_index, is_granted


class Standing(Enum):
    """How one node's state compares with the state that counts."""

    UNKNOWN = auto()
    AGREES = auto()
    DIFFERS_FROM_MAJORITY = auto()
    DIFFERS_FROM_LEADER = auto()


def standing_of(name: str, configuration: Configuration, divergence: Divergence, leader: str | None) -> Standing:
    """Return where the node ``name`` stands. ``leader`` is None unless one leads and serves."""
    voters, outgoing = configuration.voters, configuration.outgoing
    differing = [peer for peer in divergence.differs_since if configuration.is_voter(peer)]
    for one in differing:
        alike = {other for other in differing if other == one or agree_since_difference(divergence, one, other)}
        if is_granted(voters, alike, outgoing):
            return Standing.DIFFERS_FROM_MAJORITY
    since = max([divergence.differs_since[peer] for peer in differing], default=0)
    equal = {peer for peer, index in divergence.equal_until.items() if index >= since and peer not in differing}
    if is_granted(voters, equal | {name}, outgoing) or leader in equal:
        return Standing.AGREES
    return Standing.DIFFERS_FROM_LEADER if leader in differing else Standing.UNKNOWN


def agree_since_difference(divergence: Divergence, one: str, other: str) -> bool:
    """Tell whether two peers that both differ from this node were equal at an entry at which it differed already."""
    found, since = divergence.between(one, other), divergence.differs_since
    return found.agreement is Agreement.EQUAL and found.index >= min(since[one], since[other])


def last_equal_index(name: str, configuration: Configuration, divergence: Divergence) -> int:
    """Return the last entry at which this node's digest is known to have been that of a majority; 0 if none is."""
    equal_until = dict.fromkeys(configuration.members, 0) | divergence.equal_until
    equal_until[name] = max(equal_until.values(), default=0)
    return committed_index(configuration.voters, equal_until, configuration.outgoing)
