"""Decides from the compared digests whether this node has the authoritative state. Pure.

The authoritative state is that of a majority of the voters. If no majority is known to agree (two nodes, three
different states, a voter that is down), it is the leader's, because that is what clients have been told.

Guarantees: a match between two nodes counts only if it is at or after the newest difference.
Leaves to the caller: acting on the result (cluster/containment).
"""

from __future__ import annotations

from enum import Enum, auto

from kvservice.dispatch.execution.divergence import Agreement, Divergence
from replication.core.membership import Configuration
from replication.core.quorum import committed_index, is_granted


class Standing(Enum):
    """How one node's state compares with the authoritative state."""

    UNKNOWN = auto()
    AGREES = auto()
    DIFFERS_FROM_MAJORITY = auto()
    DIFFERS_FROM_LEADER = auto()


def standing_of(name: str, configuration: Configuration, divergence: Divergence, leader: str | None) -> Standing:
    """Return the standing of the node ``name``. ``leader`` is None unless there is a leader that serves."""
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
    """Return whether two peers that differ from this node matched each other at an index where it already differed."""
    found, since = divergence.between(one, other), divergence.differs_since
    return found.agreement is Agreement.EQUAL and found.index >= min(since[one], since[other])


def last_equal_index(name: str, configuration: Configuration, divergence: Divergence) -> int:
    """Return the last index at which this node's digest is known to have matched a majority; 0 if there is none."""
    equal_until = dict.fromkeys(configuration.members, 0) | divergence.equal_until
    equal_until[name] = max(equal_until.values(), default=0)
    return committed_index(configuration.voters, equal_until, configuration.outgoing)
