"""When a node asks for votes: short election timeouts after the leader is lost, and when a node defers to others."""

from __future__ import annotations

import pytest

from replication.core.membership import Configuration
from replication.core.messages import Heartbeat, HeartbeatReply, RequestVote, VoteReply
from replication.core.raft import Raft, Role, Settings
from tests.harness.lone_raft import acknowledge, leader, node, turn


def asking(raft: Raft, ticks: int) -> list[int]:
    """Return after how many ticks each, as they pass, the node asks who would vote for it."""
    waits, waited = [], 0
    for _ in range(ticks):
        raft.tick()
        waited += 1
        if any(isinstance(message, RequestVote) and message.pre_vote for _, message in turn(raft)):
            waits.append(waited)
            waited = 0
    return waits


def test_follower_shortens_election_timeout_a_limited_number_of_times_if_leader_is_unreachable() -> None:
    raft = node(term=1, random_below=lambda count: count - 1, settings=Settings())
    raft.step("n2", Heartbeat(1, 0, 0))
    raft.peer_unreachable("n3")
    assert raft.leader == "n2"
    raft.peer_unreachable("n2")
    assert asking(raft, 6 + 9 * 15 + 2 * 60) == [6] + [15] * 9 + [60, 60]


def test_follower_shortens_election_timeout_after_waiting_a_full_one_for_silent_leader() -> None:
    raft = node(term=1, random_below=lambda count: count - 1, settings=Settings())
    raft.step("n2", Heartbeat(1, 0, 0))
    assert asking(raft, 60 + 10 * 15 + 60) == [60] + [15] * 10 + [60]
    raft.step("n2", Heartbeat(1, 0, 0))
    assert asking(raft, 60 + 15) == [60, 15]


def test_candidate_retries_election_early_only_after_all_voters_but_old_leader_replied() -> None:
    raft = node(term=1, settings=Settings(), size=5)
    raft.step("n2", Heartbeat(1, 0, 0))
    assert asking(raft, 40) == [40]
    raft.step("n3", VoteReply(2, True, True))
    raft.step("n4", VoteReply(2, True, True))
    assert (raft.role, raft.term, raft.election_timeout) == (Role.CANDIDATE, 2, 40)
    turn(raft)
    raft.step("n4", VoteReply(2, False, False))
    raft.step("n3", VoteReply(2, True, False))
    assert (raft.votes, raft.election_timeout) == ({"n1": True, "n4": False, "n3": True}, 40)
    raft.step("n5", VoteReply(2, False, False))
    assert (raft.role, raft.election_timeout) == (Role.CANDIDATE, 4)


def test_candidate_in_joint_consensus_retries_early_only_after_old_and_new_voters_replied() -> None:
    raft = node(term=1, settings=Settings())
    raft.step("n2", Heartbeat(1, 0, 0))
    raft.use_configuration(Configuration(("n1", "n4", "n5"), outgoing=("n1", "n2", "n3")))
    assert asking(raft, 40) == [40]
    for voter in ("n3", "n4"):
        raft.step(voter, VoteReply(2, True, True))
    turn(raft)
    raft.step("n3", VoteReply(2, False, False))
    assert (raft.role, raft.term, raft.election_timeout) == (Role.CANDIDATE, 2, 40)
    raft.step("n4", VoteReply(2, True, False))
    assert (raft.role, raft.election_timeout) == (Role.CANDIDATE, 4)


def test_rejected_pre_vote_restores_full_election_timeout() -> None:
    raft = node(term=1, settings=Settings())
    raft.step("n2", Heartbeat(1, 0, 0))
    assert (asking(raft, 40), raft.election_timeout) == ([40], 4)
    raft.step("n3", VoteReply(1, False, True))
    assert (raft.role, raft.election_timeout) == (Role.CANDIDATE, 40)
    raft.step("n2", VoteReply(1, False, True))
    assert (raft.role, raft.election_timeout) == (Role.FOLLOWER, 40)


def test_reply_with_higher_term_restores_full_election_timeout() -> None:
    raft = node(term=1, settings=Settings())
    raft.step("n2", Heartbeat(1, 0, 0))
    raft.peer_unreachable("n2")
    assert (asking(raft, 1), raft.election_timeout) == ([1], 4)
    raft.step("n3", VoteReply(3, False, True))
    assert (raft.role, raft.term, raft.election_timeout) == (Role.FOLLOWER, 3, 40)


def test_granting_vote_restores_full_election_timeout() -> None:
    raft = node(term=1, settings=Settings())
    raft.step("n2", Heartbeat(1, 0, 0))
    raft.peer_unreachable("n2")
    raft.step("n3", RequestVote(2, 0, 0, False, False))
    assert (raft.vote, raft.election_timeout) == ("n3", 40)


@pytest.mark.parametrize(
    ("silent_ticks", "log", "is_missed"),
    [(40, [1], True), (39, [1], False), (40, [], False)],
    ids=["longer log", "heard of the leader", "same log"],
)
def test_follower_of_silent_leader_campaigns_early_on_pre_vote_from_node_with_shorter_log(
    silent_ticks: int, log: list[int], is_missed: bool
) -> None:
    raft = node(terms=log, term=1, random_below=lambda count: count - 1, settings=Settings(check_quorum=False))
    raft.step("n2", Heartbeat(1, 0, 0))
    for _ in range(silent_ticks):
        raft.tick()
    raft.step("n3", RequestVote(2, 0, 0, True, False))
    assert (raft.leader, raft.election_timeout - raft.election_elapsed) == (
        (None, 6) if is_missed else ("n2", 60 - silent_ticks)
    )


def test_shortened_election_timeout_never_exceeds_configured_minimum() -> None:
    raft = node(
        term=1, random_below=lambda count: count - 1, settings=Settings(election_ticks_min=5, election_ticks_max=7)
    )
    raft.step("n2", Heartbeat(1, 0, 0))
    assert asking(raft, 17) == [7, 5, 5]


@pytest.mark.parametrize("members", [Configuration(("n2", "n3"), learners=("n1",)), Configuration(("n2", "n3"))])
def test_non_voter_keeps_its_leader_after_pre_vote_from_node_with_shorter_log(members: Configuration) -> None:
    raft = node(terms=[1], term=1, settings=Settings(check_quorum=False), random_below=lambda count: count - 1)
    raft.use_configuration(members)
    raft.step("n2", Heartbeat(1, 0, 0))
    for _ in range(40):
        raft.tick()
    raft.step("n3", RequestVote(2, 0, 0, True, False))
    assert (raft.leader, raft.quick_elections) == ("n2", 0)


def test_heartbeat_from_unreachable_leader_restores_full_election_timeout() -> None:
    raft = node(term=1)
    raft.step("n2", Heartbeat(1, 0, 0))
    raft.peer_unreachable("n2")
    raft.step("n2", Heartbeat(1, 0, 0))
    assert (raft.leader, raft.quick_elections, raft.election_timeout) == ("n2", 0, 40)


def test_a_learner_waits_for_a_leader_and_does_not_campaign() -> None:
    raft = node(term=1)
    raft.use_configuration(Configuration(("n2", "n3"), learners=("n1",)))
    assert raft.is_learner
    raft.step("n2", Heartbeat(1, 0, 0))
    for _ in range(80):
        raft.tick()
    raft.campaign()
    assert (raft.role, raft.term, raft.leader) == (Role.FOLLOWER, 1, None)


def test_responsive_peer_stays_active_right_after_leader_checks_quorum() -> None:
    raft = leader(node(settings=Settings(pre_vote=False)))
    acknowledge(raft, turn(raft))
    found: list[tuple[bool, bool]] = []
    for answering in (["n2", "n3"], ["n3"]):
        for peer in answering:
            raft.step(peer, HeartbeatReply(raft.term, 0))
        for _ in range(raft.settings.election_ticks_min):
            raft.tick()
        found += [(raft.progress[peer].recent_active, raft.progress[peer].is_active) for peer in ("n2", "n3")]
    assert found == [(False, True), (False, True), (False, False), (False, True)]
