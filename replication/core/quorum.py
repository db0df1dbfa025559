"""Quorum arithmetic, for one set of voters or for a joint configuration.

Guarantees: pure functions. A joint decision (``outgoing`` not empty) needs a majority of ``voters`` and, separately, a
majority of ``outgoing``; a node in both sets counts in both. An empty set of voters commits nothing and wins no vote.
Reference: Raft thesis, sections 3.5 (commitment) and 4.3 (joint consensus).
"""

from __future__ import annotations

from collections.abc import Collection, Container, Iterable, Mapping
from enum import Enum
from itertools import repeat

_ZEROS = repeat(0)


class VoteResult(Enum):
    """What the votes of an election say so far."""

    PENDING = "pending"
    """Neither enough granted nor enough refused."""
    WON = "won"
    LOST = "lost"
    """Some majority cannot be reached any more, whatever the missing voters say."""


def committed_index(voters: Iterable[str], match: Mapping[str, int], outgoing: Collection[str] = ()) -> int:
    """Return the highest index that a quorum holds durably. A voter missing from ``match`` counts as 0."""
    indexes = sorted(map(match.get, voters, _ZEROS))
    index = indexes[(len(indexes) - 1) // 2] if indexes else 0
    return min(index, committed_index(outgoing, match)) if outgoing else index


def is_granted(voters: Collection[str], granted: Container[str], outgoing: Collection[str] = ()) -> bool:
    """Return whether ``granted`` contains a majority of ``voters``, and of ``outgoing`` if there are any."""
    lead = 0
    for voter in voters:
        lead += 1 if voter in granted else -1
    return lead > 0 and (not outgoing or is_granted(outgoing, granted))


def vote_result(voters: Iterable[str], votes: Mapping[str, bool], outgoing: Iterable[str] = ()) -> VoteResult:
    """Return the result of an election so far. A voter missing from ``votes`` has not answered."""
    results = [_result_of_majority(tuple(voters), votes)]
    if members := tuple(outgoing):
        results.append(_result_of_majority(members, votes))
    if VoteResult.LOST in results:
        return VoteResult.LOST
    return VoteResult.PENDING if VoteResult.PENDING in results else VoteResult.WON


def _result_of_majority(voters: Collection[str], votes: Mapping[str, bool]) -> VoteResult:
    granted = refused = 0
    for voter in voters:
        vote = votes.get(voter)
        if vote is None:
            continue
        if vote:
            granted += 1
        else:
            refused += 1
    needed = len(voters) // 2 + 1
    if granted >= needed:
        return VoteResult.WON
    return VoteResult.LOST if len(voters) - refused < needed else VoteResult.PENDING
