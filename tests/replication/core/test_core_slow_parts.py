"""Elections, transfers and probes with slow disks and links."""

import pytest

from replication.core.leader import successor
from replication.core.messages import (
    AppendPiece,
    EntryKind,
    Heartbeat,
    HeartbeatReply,
    PieceReply,
    RequestVote,
    VoteReply,
)
from replication.core.raft import Role, Settings
from tests.harness.lone_raft import PLAIN, appends, established, leader, node, ticks_until_term_grows, turn


def pass_ticks(raft, count):
    for _ in range(count):
        raft.tick()
    return turn(raft)


def timed_out_candidate():
    raft = node(term=1, settings=Settings())
    raft.campaign()
    raft.step("n2", VoteReply(2, True, True))
    turn(raft)
    pass_ticks(raft, 200)
    assert (raft.term, raft.is_pre_vote) == (2, True)
    return raft


def test_vote_arriving_after_election_timeout_still_elects_candidate():
    raft = timed_out_candidate()
    raft.step("n2", VoteReply(2, True, False))
    assert (raft.role, raft.term) == (Role.LEADER, 2)


def test_a_late_vote_does_not_count_after_the_candidate_has_followed_a_leader():
    raft = timed_out_candidate()
    raft.step("n3", Heartbeat(2, 0, 0))
    pass_ticks(raft, 200)
    raft.step("n2", VoteReply(2, True, False))
    assert (raft.role, raft.votes) == (Role.CANDIDATE, {"n1": True})


def test_a_node_that_is_storing_its_vote_neither_campaigns_nor_grants_pre_votes():
    raft = node(term=1, settings=Settings())
    raft.is_saving_hard_state = True
    raft.step("n2", RequestVote(2, 0, 0, True, False))
    assert pass_ticks(raft, 500) == []
    raft.is_saving_hard_state = False
    assert pass_ticks(raft, 39) == []
    assert len(pass_ticks(raft, 1)) == 2


@pytest.mark.parametrize(
    ("rival", "last", "role"), [("n1", 0, Role.FOLLOWER), ("n3", 0, Role.CANDIDATE), ("n3", 1, Role.FOLLOWER)]
)
def test_one_of_two_simultaneous_candidates_withdraws(rival, last, role):
    raft = node("n2", term=1, settings=Settings())
    raft.campaign()
    raft.step(rival, RequestVote(2, last, last, True, False))
    assert (rival, VoteReply(2, True, True)) in turn(raft)
    assert raft.role is role


@pytest.mark.parametrize(("round_trip_ticks", "timeout"), [(0, 40), (5, 40), (20, 160), (1000, 300)])
def test_long_round_trips_lengthen_the_election_timeout(round_trip_ticks, timeout):
    raft = node(term=1)
    raft.step("n2", Heartbeat(1, 0, 0))
    raft.set_delays(round_trip_ticks, {})
    assert ticks_until_term_grows(raft) == timeout


def test_unhealthy_node_campaigns_late_and_is_last_choice_for_leadership_transfer():
    raft = node(term=1)
    raft.unfit = {"n1"}
    assert ticks_until_term_grows(raft) == 240
    raft = established(node())
    raft.unfit, raft.behind = {"n2"}, {"n3"}
    assert successor(raft) == "n3"
    assert successor(raft, "n3".__eq__) == "n2"


def test_node_that_is_behind_campaigns_after_the_others_and_is_no_successor_despite_a_longer_log():
    raft = node(term=1)
    raft.behind = {"n1"}
    assert ticks_until_term_grows(raft) == 80
    raft = established(node())
    raft.behind, raft.progress["n3"].match = {"n2"}, 0
    assert successor(raft) == "n3"
    assert successor(raft, "n3".__eq__) == "n2"


def test_node_that_is_behind_does_not_leave_the_election_to_a_candidate_that_it_has_refused():
    raft = established(node())
    raft.step("n2", Heartbeat(2, 0, 0))
    raft.behind = raft.unfit = {"n1"}
    raft.step("n3", RequestVote(3, 0, 0, True, False))
    assert ticks_until_term_grows(raft) == 40


def test_partly_sent_large_append_prevents_elections_but_does_not_confirm_reads():
    follower = node("n2", term=1)
    raft = established(node(settings=PLAIN._replace(check_quorum=True, leader_lease=True)))
    raft.read_index(1)
    for _ in range(20):
        follower.step("n1", AppendPiece(1, 0))
        assert pass_ticks(follower, 20) == [("n1", PieceReply(1))]
        raft.step("n2", PieceReply(1))
        pass_ticks(raft, 20)
    assert (raft.role, raft.has_lease, raft.reads.confirmed) == (Role.LEADER, False, 0)


@pytest.mark.parametrize("sender", ["n2", "stranger"])
def test_leader_counts_partly_received_large_append_as_progress_only_for_voters(sender):
    raft = established(node())
    raft.progress["n2"].is_learner = True
    pass_ticks(raft, 5)
    raft.step(sender, PieceReply(1))
    assert raft.piece_tick is None
    raft.step("n3", PieceReply(1))
    assert raft.piece_tick == raft.ticks


def test_election_timer_does_not_advance_while_vote_is_being_written_to_disk():
    raft = node(term=1)
    raft.is_saving_hard_state = True
    raft.count_ticks(10)
    assert raft.election_elapsed == 0


def test_learning_of_higher_network_latency_does_not_delay_election_on_leaderless_node():
    raft = node(term=1)
    raft.set_delays(20, {})
    assert ticks_until_term_grows(raft) == 40


def test_unanswered_large_append_to_peer_in_probe_state_is_retried_without_its_entries():
    raft = leader(node())
    raft.propose(EntryKind.COMMANDS, 0, bytes(100_000))
    assert len(appends(turn(raft))["n2"].entries) == 2
    raft.step("n2", HeartbeatReply(1, 0))
    assert appends(turn(raft))["n2"].entries == []


def test_leadership_transfer_timeout_is_extended_for_target_with_slow_disk():
    raft = established(node())
    raft.set_delays(0, {"n2": 200})
    raft.propose(EntryKind.COMMANDS, 0, b"x")
    raft.transfer("n2")
    pass_ticks(raft, 450)
    assert raft.transferee == "n2"
    pass_ticks(raft, 150)
    assert raft.transferee is None
