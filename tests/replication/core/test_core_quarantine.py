"""Quarantine: the limits on a node that has lost acknowledged data, and how its leader counts it in a majority."""

from __future__ import annotations

import pytest

from replication.core.log import RaftLog
from replication.core.membership import Configuration, encode
from replication.core.messages import (
    AppendEntries,
    AppendPiece,
    AppendReply,
    Entry,
    EntryKind,
    HardState,
    Heartbeat,
    HeartbeatReply,
    InstallSnapshot,
    Ready,
    RequestVote,
    TimeoutNow,
    VoteReply,
)
from replication.core.raft import Raft, Role
from tests.harness.lone_raft import (
    PLAIN,
    STAMP_MS,
    acknowledge,
    appends,
    entries,
    established,
    node,
    turn,
)

MEMBERS = Configuration(("n1", "n2", "n3"))


def ready(raft: Raft) -> Ready:
    """Return the core's pending `Ready`, which must exist."""
    found = raft.ready()
    assert found is not None
    return found


def quarantined() -> Raft:
    """Return a member that has lost its disk."""
    return Raft("n1", PLAIN, HardState(0, "", True), MEMBERS, RaftLog(0, 0, 0), lambda _count: 0)


def test_node_that_lost_its_data_neither_votes_nor_campaigns() -> None:
    raft = quarantined()
    raft.campaign()
    raft.step("n2", RequestVote(1, 9, 1, True, False))
    raft.step("n2", RequestVote(1, 9, 1, False, False))
    raft.step("n2", TimeoutNow(1))
    assert raft.role is Role.FOLLOWER
    assert [message for _, message in turn(raft)] == [VoteReply(0, False, True), VoteReply(1, False, False)]


def test_node_that_lost_its_data_votes_again_once_it_has_all_entries_committed_before_the_loss() -> None:
    raft = quarantined()
    lost = AppendReply(3, False, 7, 0, 0, 1, lost=True)
    raft.step("n2", AppendEntries(3, 7, 2, 7, [], 1))
    raft.step("n2", Heartbeat(3, 0, 2))
    raft.step("n2", InstallSnapshot(2, 5, 1, MEMBERS))
    assert turn(raft)[:2] == [("n2", lost), ("n2", AppendReply(3, False, 0, 0, 0, 2, lost=True))]

    raft.step("n2", AppendEntries(3, 7, 2, 2, [], 3, lost_seen=True))
    assert turn(raft) == [("n2", AppendReply(3, False, 7, 0, 0, 3))]
    raft.step("n2", Heartbeat(3, 0, 4))
    raft.step("n2", AppendEntries(3, 0, 0, 2, entries([1]), 4, lost_seen=True))
    assert turn(raft) == [("n2", HeartbeatReply(3, 4)), ("n2", AppendReply(3, True, 1, 0, 0, 4))]
    raft.step("n2", AppendEntries(3, 1, 1, 9, entries([3], 2), 4, lost_seen=False))
    ready(raft)
    assert raft.is_quarantined
    raft.persisted(3, 2, STAMP_MS, 3)
    assert ready(raft).hard_state == HardState(3, "n2", False)


def test_node_that_lost_its_data_reports_the_loss_to_each_new_leader() -> None:
    raft = quarantined()
    raft.step("n2", AppendEntries(3, 0, 0, 5, [], 0, lost_seen=True))
    remembered = [raft.lost_commit_index]
    raft.step("n3", AppendEntries(4, 0, 0, 0, [], 0))
    remembered.append(raft.lost_commit_index)
    assert remembered == [5, None]
    assert turn(raft) == [("n3", AppendReply(4, False, 0, 0, 0, 0, lost=True))]


def test_node_that_lost_its_data_stays_non_voting_after_only_installing_snapshot() -> None:
    raft = quarantined()
    raft.step("n2", InstallSnapshot(3, 5, 2, MEMBERS))
    work = ready(raft)
    assert work.snapshot == InstallSnapshot(3, 5, 2, MEMBERS)
    assert work.messages == [("n2", AppendReply(3, False, 0, 5, 2, 0, lost=True))]
    assert (raft.is_quarantined, work.messages_after) == (True, [])


def test_peer_with_lost_disk_is_excluded_from_quorum_until_entry_commits_without_it() -> None:
    raft = established(node(size=5))
    raft.step("n2", AppendReply(1, False, 1, 0, 0, 0, lost=True))
    assert (raft.progress["n2"].match, raft.lost_peers) == (0, {"n2": 2})
    sent = turn(raft)
    assert "n2" not in appends(sent)
    raft.step("n2", AppendReply(1, True, 2, 0, 0, 0))
    raft.step("n2", AppendReply(1, False, 1, 0, 0, 0, lost=True))
    acknowledge(raft, sent, ["n3"])
    assert (raft.log.committed, raft.log.last_index) == (1, 2)
    acknowledge(raft, sent, ["n4"])
    assert raft.log.committed == 2

    first = appends(turn(raft))["n2"]
    assert (first.previous_index, first.commit_index, first.lost_seen) == (2, 2, True)
    raft.step("n2", AppendReply(1, False, 2, 0, 0, 0))
    again = appends(turn(raft))["n2"]
    assert (again.previous_index, len(again.entries), again.lost_seen) == (0, 2, True)
    raft.step("n2", AppendReply(1, True, 2, 0, 0, 0))
    assert (raft.progress["n2"].match, raft.progress["n2"].lost_seen) == (2, False)


def test_leader_ignores_delayed_duplicate_of_report_that_follower_lost_its_data() -> None:
    raft = established(node(size=5))
    late = AppendReply(1, False, 0, 0, 0, raft.reads.round, lost=True)
    raft.step("n2", AppendReply(1, False, 1, 0, 0, raft.reads.round, lost=True))
    acknowledge(raft, turn(raft), ["n3", "n4"])
    told = appends(turn(raft))["n2"]
    raft.step("n2", late)
    assert (raft.lost_peers, raft.log.last_index) == ({}, 2)

    raft.step("n2", AppendReply(1, False, 2, 0, 0, told.read_round, lost=True))
    assert (raft.lost_peers, raft.log.last_index) == ({"n2": 3}, 3)


def test_leader_resets_match_index_when_peer_loses_disk_again_during_catch_up() -> None:
    raft = established(node(size=5))
    raft.step("n2", AppendReply(1, False, 1, 0, 0, 0, lost=True))
    acknowledge(raft, turn(raft), ["n3", "n4"])
    turn(raft)
    raft.step("n2", AppendReply(1, False, 2, 1, 1, 0))
    turn(raft)
    raft.progress["n2"].acknowledged(1)
    raft.step("n2", AppendReply(1, False, 1, 0, 0, 0))
    assert (raft.progress["n2"].match, raft.progress["n2"].next) == (0, 1)


def test_follower_begins_quarantine_when_heartbeat_commits_more_than_its_log_has() -> None:
    raft = Raft("n1", PLAIN, HardState(3, "n2"), MEMBERS, RaftLog(0, 0, 0), lambda _count: 0)
    raft.step("n2", Heartbeat(3, 7, 1))
    found = ready(raft)
    assert found.hard_state == HardState(3, "n2", True)
    assert found.messages == [("n2", AppendReply(3, False, 0, 0, 0, 1, lost=True))]
    assert (raft.leader, raft.log.committed) == ("n2", 0)


def test_leader_that_learns_of_its_own_loss_steps_down_and_does_not_campaign() -> None:
    raft = established(node(size=3))
    raft.begin_quarantine()
    raft.campaign()
    assert (raft.role, raft.leader) == (Role.FOLLOWER, None)
    assert ready(raft).hard_state == HardState(raft.term, "n1", True)


@pytest.mark.parametrize(
    "message",
    [
        AppendEntries(3, 1, 1, 1, entries([3], 2), 0),
        AppendEntries(3, 1, 1, 1, entries([2, 2, 2, 3], 2), 0),
        AppendEntries(3, 2, 2, 2, [], 0),
        AppendEntries(3, 4, 1, 4, entries([3], 5), 0),
        InstallSnapshot(3, 2, 2, MEMBERS),
    ],
)
def test_leader_that_contradicts_a_committed_entry_is_neither_followed_nor_acknowledged(message) -> None:
    raft = node(terms=[1, 1, 1, 2], committed=4)
    raft.step("n2", message)
    assert turn(raft) == []
    raft.step("n2", Heartbeat(3, 0, 1))
    assert all(reply.lost and not reply.success for _, reply in turn(raft))
    assert (raft.leader, raft.rival.name, raft.rival.has_majority) == (None, "n2", False)
    raft.step("n3", AppendEntries(4, 4, 2, 4, [], 0))
    assert (raft.leader, raft.rival) == ("n3", None)


@pytest.mark.parametrize(("terms", "commit_index", "proof_index"), [([3], 1, 2), ([2, 3], 2, 3), ([2], 7, 8)])
def test_rival_has_a_majority_only_once_it_has_committed_an_entry_of_its_term(
    terms: list[int], commit_index: int, proof_index: int
) -> None:
    raft = node(terms=[1, 1, 1], committed=3)
    raft.step("n2", AppendEntries(3, 1, 1, commit_index, entries(terms, 2), 0))
    raft.step("n2", Heartbeat(3, 0, 0, leader_commit=proof_index - 1))
    assert not raft.rival.has_majority
    raft.step("n2", Heartbeat(3, 0, 0, leader_commit=proof_index))
    assert raft.rival.has_majority


def test_idle_rival_that_has_named_no_entry_of_its_term_is_made_to_commit_one() -> None:
    leader = established(node(terms=[1, 2, 2, 2]))
    raft = node("n3", terms=[1, 1, 1], committed=3)
    raft.step("n1", AppendEntries(3, 1, 1, leader.log.committed, entries([2], 2), 0))
    for _ in range(3 * PLAIN.heartbeat_ticks):
        leader.tick()
        sent = turn(leader)
        acknowledge(leader, sent, ["n2"])
        for peer, message in sent:
            if peer == "n3":
                raft.step("n1", message)
        for _, message in turn(raft):
            leader.step("n3", message)
    assert (raft.rival.has_majority, leader.log.last_index) == (True, 6)


def with_rival(commit_index: int = 2) -> Raft:
    """Return a node whose rival n2 has put an entry of term 3 at index 2."""
    raft = node(terms=[1, 1, 1], committed=3)
    raft.step("n2", AppendEntries(3, 1, 1, commit_index, entries([3], 2), 0))
    return raft


@pytest.mark.parametrize("is_quarantined", [False, True])
@pytest.mark.parametrize(
    "theirs",
    [
        Configuration(("n2",), learners=("n1", "n3")),
        Configuration(("n2", "n3", "n4")),
        Configuration(MEMBERS.voters, outgoing=("n2",)),
    ],
)
def test_rival_with_other_voters_does_not_overrule_and_does_not_stop_elections(theirs, is_quarantined) -> None:
    raft = with_rival()
    raft.is_quarantined = is_quarantined
    raft.judge_rival(3, theirs)
    assert not raft.rival.has_overruled
    raft.campaign()
    assert raft.role is (Role.FOLLOWER if is_quarantined else Role.CANDIDATE)


@pytest.mark.parametrize("is_quarantined", [False, True])
def test_rival_with_more_voters_stops_elections_and_overrules_only_a_quarantined_node(is_quarantined) -> None:
    raft = with_rival()
    raft.is_quarantined = is_quarantined
    raft.judge_rival(3, Configuration((*MEMBERS.voters, "n4")))
    raft.campaign()
    assert (raft.rival.has_overruled, raft.role) == (is_quarantined, Role.FOLLOWER)


@pytest.mark.parametrize(("term", "commit_index", "has_overruled"), [(3, 2, True), (3, 1, False), (4, 2, False)])
def test_rival_with_the_same_voters_overrules_if_it_has_committed_in_that_term(term, commit_index, has_overruled):
    raft = with_rival(commit_index)
    raft.judge_rival(term, MEMBERS._replace(learners=("n4",)))
    assert raft.rival.has_overruled is has_overruled


def test_node_with_an_unapplied_membership_change_is_not_overruled() -> None:
    raft = node(terms=[1, 1, 1], committed=3)
    grown = encode(Configuration((*MEMBERS.voters, "n4")))
    raft.step("n3", AppendEntries(1, 3, 1, 4, [Entry(1, 4, EntryKind.CONFIGURATION, STAMP_MS, grown)], 0))
    raft.step("n2", AppendEntries(3, 1, 1, 2, entries([3], 2), 0))
    raft.judge_rival(3, MEMBERS)
    assert (raft.rival.has_majority, raft.rival.has_overruled) == (True, False)


def test_rival_that_has_named_an_entry_of_its_term_is_not_kept_leading_by_answers() -> None:
    raft = with_rival(commit_index=1)
    raft.step("n2", Heartbeat(3, 0, 1, leader_commit=1))
    assert turn(raft) == []


def test_piece_of_a_rivals_append_is_not_answered() -> None:
    raft = node(terms=[1, 1, 1], committed=3)
    raft.step("n2", AppendEntries(3, 1, 1, 1, entries([3], 2), 0))
    raft.step("n2", AppendPiece(3, 0))
    assert (turn(raft), raft.leader, raft.rival.has_majority) == ([], None, False)


@pytest.mark.parametrize(("term", "is_rival"), [(1, False), (2, False), (3, True)])
def test_entry_before_the_compacted_log_shows_a_rival_only_by_a_later_term(term: int, is_rival: bool) -> None:
    raft = node(terms=[1, 1, 2, 2], committed=4)
    raft.take_committed()
    raft.log.compact(4)
    raft.step("n2", AppendEntries(3, 2, term, 2, [], 0))
    assert (raft.rival is not None) is is_rival


def test_follower_acknowledges_no_committed_entry_that_the_leader_has_not_named() -> None:
    raft = node(terms=[1, 1, 1], committed=3)
    raft.step("n2", AppendEntries(2, 1, 1, 1, [], 0))
    assert turn(raft) == [("n2", AppendReply(2, True, 1, 0, 0, 0))]
