"""Quorum calculations are compared with two reference definitions: counting, and trying every subset."""

from __future__ import annotations

import random
from collections.abc import Iterator, Sequence
from itertools import chain, combinations, combinations_with_replacement, product

import pytest

from replication.core.quorum import VoteResult, committed_index, is_granted, vote_result

NAMES = "abcdefghi"
JOINT_NAMES_MAX = 5
SUBSET_ROUNDS = 1_000


def every_group[T](values: Sequence[T]) -> Iterator[tuple[list[str], list[str], dict[str, T]]]:
    """Yield voters, outgoing voters, and the value that each name has or lacks, in every way that differs.

    Names are interchangeable, so a group is a mix of names of some kinds. Alone, voters are up to nine; beside outgoing
    ones, and names that are neither, up to five names are there.
    """
    held = [None, *values]
    alone = [(True, False, value) for value in held]
    any_kind = list(product((True, False), (True, False), held))
    mixes = chain(
        *(combinations_with_replacement(alone, count) for count in range(JOINT_NAMES_MAX + 1, len(NAMES) + 1)),
        *(combinations_with_replacement(any_kind, count) for count in range(1, JOINT_NAMES_MAX + 1)),
    )
    for mix in mixes:
        named = list(zip(NAMES, mix, strict=False))
        if voters := [name for name, (is_voter, _, _) in named if is_voter]:
            outgoing = [name for name, (_, is_outgoing, _) in named if is_outgoing]
            yield voters, outgoing, {name: value for name, (_, _, value) in named if value is not None}


def chosen(rng: random.Random, count_min: int) -> list[str]:
    """Return random voters in random order."""
    return rng.sample(NAMES, rng.randint(count_min, len(NAMES)))


def counted_committed_index(voters: list[str], match: dict[str, int]) -> int:
    """Return the highest index found by going down from the top and counting who holds it."""
    for index in range(max(match.values(), default=0), 0, -1):
        if sum(match.get(voter, 0) >= index for voter in voters) * 2 > len(voters):
            return index
    return 0


def counted_result(voters: list[str], votes: dict[str, bool]) -> VoteResult:
    """Judge by asking what the best and the worst end of the election would be."""
    at_best = sum(votes.get(voter, True) for voter in voters) * 2 > len(voters)
    at_worst = sum(votes.get(voter, False) for voter in voters) * 2 > len(voters)
    if at_best != at_worst:
        return VoteResult.PENDING
    return VoteResult.WON if at_best else VoteResult.LOST


def majorities(voters: list[str]) -> list[set[str]]:
    """Return every set of voters that is more than half of them."""
    return [set(some) for count in range(len(voters) // 2 + 1, len(voters) + 1) for some in combinations(voters, count)]


def test_quorum_commit_index_matches_reference_that_counts_replicas() -> None:
    for voters, outgoing, match in every_group([1, 2, 3]):
        expected = counted_committed_index(voters, match)
        if outgoing:
            expected = min(expected, counted_committed_index(outgoing, match))
        assert committed_index(voters, match, outgoing) == expected, (voters, outgoing, match)


def test_election_result_matches_reference_that_compares_best_and_worst_case() -> None:
    seen = set()
    for voters, outgoing, votes in every_group([True, False]):
        results = {counted_result(voters, votes)} | ({counted_result(outgoing, votes)} if outgoing else set())
        expected = next(result for result in (VoteResult.LOST, VoteResult.PENDING, VoteResult.WON) if result in results)
        granted = {name for name, vote in votes.items() if vote}
        assert vote_result(voters, votes, outgoing) is expected, (voters, outgoing, votes)
        assert is_granted(voters, granted, outgoing) is (expected is VoteResult.WON), (voters, outgoing, votes)
        seen.add(expected)
    assert seen == set(VoteResult)


def test_quorum_commit_index_is_highest_index_stored_by_some_majority() -> None:
    rng = random.Random(9)
    for _ in range(SUBSET_ROUNDS):
        voters = chosen(rng, 1)
        match = {name: rng.randint(0, 6) for name in chosen(rng, 0)}
        expected = max(min(match.get(voter, 0) for voter in majority) for majority in majorities(voters))
        assert committed_index(voters, match) == expected, (voters, match)


def test_an_election_is_won_when_some_majority_granted_it() -> None:
    rng = random.Random(10)
    for _ in range(SUBSET_ROUNDS):
        voters, granted = chosen(rng, 1), set(chosen(rng, 0))
        assert is_granted(voters, granted) is any(some <= granted for some in majorities(voters)), (voters, granted)


def test_two_joint_quorums_overlap_in_both_old_and_new_voters() -> None:
    rng = random.Random(11)
    for _ in range(SUBSET_ROUNDS):
        voters, outgoing = chosen(rng, 1), chosen(rng, 1)
        first, second = set(chosen(rng, 1)), set(chosen(rng, 1))
        if is_granted(voters, first, outgoing) and is_granted(voters, second, outgoing):
            assert first & second & set(voters)
            assert first & second & set(outgoing)


@pytest.mark.parametrize(("count", "needed"), [(1, 1), (2, 2), (3, 2), (4, 3), (5, 3), (7, 4)])
def test_quorum_requires_more_than_half_of_voters(count: int, needed: int) -> None:
    voters = list(NAMES[:count])
    assert not is_granted(voters, set(voters[: needed - 1]))
    assert is_granted(voters, set(voters[:needed]))
    assert committed_index(voters, dict.fromkeys(voters[: needed - 1], 9)) == 0
    assert committed_index(voters, dict.fromkeys(voters[:needed], 9)) == 9


def test_empty_voter_set_commits_nothing_and_wins_no_election() -> None:
    assert committed_index((), {"a": 9}) == 0
    assert not is_granted((), {"a"})
    assert vote_result((), {"a": True}) is not VoteResult.WON
