"""Safety of one Raft core under any order of messages and disk reports. The tests simulate its peers and disk."""

from __future__ import annotations

import pytest

from replication.core.log import RaftLog
from replication.core.membership import Configuration, encode
from replication.core.messages import (
    AppendEntries,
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
from replication.core.progress import ProgressState
from replication.core.raft import Raft, Role, Settings
from tests.harness.lone_raft import (
    PLAIN,
    STAMP_MS,
    acknowledge,
    appends,
    candidate,
    entries,
    established,
    leader,
    node,
    turn,
)

MEMBERS = Configuration(("n1", "n2", "n3"))


def ready(raft: Raft) -> Ready:
    """Return the core's pending `Ready`, which must exist."""
    found = raft.ready()
    assert found is not None
    return found


# -- the disk ----------------------------------------------------------------------------------------------------------


def test_follower_acknowledges_append_after_disk_write_but_rejects_immediately() -> None:
    raft = node(term=1)
    raft.step("n2", AppendEntries(1, 0, 0, 0, entries([1, 1]), 3))
    work = ready(raft)
    assert (work.messages, work.messages_after) == ([], [("n2", AppendReply(1, True, 2, 0, 0, 3))])
    raft.step("n2", AppendEntries(1, 5, 1, 0, [], 4))
    work = ready(raft)
    assert (work.messages, work.messages_after) == ([("n2", AppendReply(1, False, 5, 2, 1, 4))], [])


def test_follower_acknowledges_appends_processed_together_with_one_reply() -> None:
    raft = node(term=1)
    raft.step("n2", AppendEntries(1, 0, 0, 0, entries([1, 1]), 1))
    raft.step("n2", AppendEntries(1, 2, 1, 0, entries([1], 3), 2))
    raft.step("n2", AppendEntries(1, 0, 0, 0, entries([1]), 1))
    assert ready(raft).messages_after == [("n2", AppendReply(1, True, 3, 0, 0, 2))]


def test_follower_still_acknowledges_appended_entries_after_losing_track_of_leader() -> None:
    raft = node(term=1)
    raft.step("n2", AppendEntries(1, 0, 0, 0, entries([1]), 1))
    raft.leader = None
    assert ready(raft).messages_after == [("n2", AppendReply(1, True, 1, 0, 0, 1))]


def test_follower_drops_pending_acknowledgement_when_term_advances() -> None:
    raft = node(term=1)
    raft.step("n2", AppendEntries(1, 0, 0, 0, entries([1]), 1))
    raft.step("n3", RequestVote(2, 9, 1, False, False))
    assert ready(raft).messages_after == [("n3", VoteReply(2, True, False))]


def test_finished_disk_write_of_since_overwritten_entries_does_not_make_new_ones_durable() -> None:
    raft = node(term=1)
    raft.step("n2", AppendEntries(1, 0, 0, 0, entries([1, 1, 1]), 0))
    raft.step("n3", RequestVote(2, 9, 1, False, False))
    ready(raft)
    raft.step("n3", AppendEntries(2, 1, 1, 0, entries([2, 2], 2), 0))
    ready(raft)
    raft.persisted(2, 3, STAMP_MS, 1)
    assert raft.log.durable == 0
    raft.persisted(2, 3, STAMP_MS, 2)
    assert raft.log.durable == 3


def test_disk_write_of_unknown_term_marks_entries_durable_only_if_log_was_not_truncated() -> None:
    raft = node(terms=[1, 1], term=1)
    raft.step("n2", AppendEntries(2, 1, 1, 0, entries([2], 2), 0))
    ready(raft)
    raft.persisted(2, 2, STAMP_MS)
    assert raft.log.durable == 1
    raft.step("n3", AppendEntries(3, 2, 2, 0, entries([3], 3), 0))
    ready(raft)
    raft.persisted(3, 3, STAMP_MS)
    assert raft.log.durable == 3


def test_finished_disk_write_from_earlier_term_does_not_mark_entries_durable() -> None:
    raft = candidate(node(term=1))
    raft.step("n2", VoteReply(2, True, False))
    ready(raft)
    raft.persisted(1, 1, STAMP_MS, 2)
    assert raft.log.durable == 0


def test_vote_requests_are_sent_only_after_term_is_persisted() -> None:
    """A node that forgot its term could ask again in it with a shorter log, and win by votes for the longer one."""
    raft = node(terms=[1])
    raft.campaign()
    work = ready(raft)
    assert work.messages == []
    assert [peer for peer, _ in work.messages_after] == ["n2", "n3"]


def test_pre_vote_is_sent_without_disk_write_or_term_change() -> None:
    raft = node(terms=[1])
    raft.settings = Settings()
    raft.campaign()
    work = ready(raft)
    request = RequestVote(2, 1, 1, True, False)
    assert (work.hard_state, work.messages) == (None, [("n2", request), ("n3", request)])
    assert (raft.term, raft.role, raft.is_pre_vote) == (1, Role.CANDIDATE, True)
    raft.persisted(1, 1, STAMP_MS, 1)
    assert raft.role is Role.CANDIDATE


def test_pre_vote_majority_starts_election_and_majority_of_rejections_ends_it() -> None:
    raft = node(terms=[1])
    raft.settings = Settings()
    raft.campaign()
    raft.step("n2", VoteReply(2, True, True))
    assert (raft.term, raft.is_pre_vote) == (2, False)
    raft.step("n3", VoteReply(2, True, True))
    assert raft.votes == {}
    raft.step("n2", VoteReply(2, False, False))
    raft.step("n3", VoteReply(2, False, False))
    assert (raft.role, raft.term) == (Role.FOLLOWER, 2)


def test_heartbeats_from_two_leaders_in_one_term_fail_assertion() -> None:
    raft = node(term=1)
    raft.step("n2", Heartbeat(1, 0, 0))
    with pytest.raises(AssertionError, match="two leaders"):
        raft.step("n3", Heartbeat(1, 0, 0))


# -- terms and roles ---------------------------------------------------------------------------------------------------


def test_leader_ignores_late_messages_meant_for_candidate_or_follower() -> None:
    raft = established(node())
    for message in (VoteReply(1, True, False), TimeoutNow(1), AppendEntries(1, 0, 0, 0, [], 0)):
        raft.step("n2", message)
    assert (raft.role, turn(raft)) == (Role.LEADER, [])


def test_leader_ignores_replies_from_non_members() -> None:
    raft = established(node())
    raft.propose(EntryKind.COMMANDS, STAMP_MS, b"x")
    raft.step("n9", AppendReply(1, True, 2, 0, 0, 0))
    raft.step("n9", HeartbeatReply(1, 0))
    raft.peer_unreachable("n9")
    raft.snapshot_sent("n9", True)
    raft.fetched("n9", 1, [])
    assert raft.log.committed == 1
    assert "n9" not in raft.progress


def test_leader_ignores_append_reply_with_index_beyond_its_log() -> None:
    raft = established(node())
    raft.step("n2", AppendReply(1, True, 99, 0, 0, 99))
    assert (raft.progress["n2"].match, raft.progress["n2"].read_round) == (1, 0)


def test_heartbeat_does_not_commit_beyond_last_index_of_follower() -> None:
    raft = node(terms=[1, 1])
    raft.step("n2", Heartbeat(1, 9, 5))
    assert (raft.is_quarantined, raft.log.committed) == (True, 0)
    raft.step("n2", AppendEntries(1, 9, 1, 9, [], 6, lost_seen=True))
    turn(raft)
    raft.step("n2", Heartbeat(1, 9, 7))
    assert raft.log.committed == 2
    assert ready(raft).messages == [("n2", HeartbeatReply(1, 7))]


def test_heartbeat_commit_index_is_capped_at_match_index_of_peer() -> None:
    raft = leader(node())
    acknowledge(raft, turn(raft), ["n2"])
    raft.heartbeat_elapsed = raft.settings.heartbeat_ticks
    raft.tick()
    told = {peer: message.commit_index for peer, message in turn(raft) if isinstance(message, Heartbeat)}
    assert told == {"n2": 1, "n3": 0}


def test_new_commit_index_is_sent_on_next_tick_if_no_append_follows() -> None:
    raft = leader(node())
    acknowledge(raft, turn(raft))
    assert turn(raft) == []
    raft.tick()
    assert turn(raft) == [("n2", Heartbeat(1, 1, 0, 1)), ("n3", Heartbeat(1, 1, 0, 1))]
    raft.tick()
    assert turn(raft) == []


# -- membership --------------------------------------------------------------------------------------------------------


def change(index: int, members: Configuration) -> Entry:
    """Return an entry that changes the membership."""
    return Entry(1, index, EntryKind.CONFIGURATION, STAMP_MS, encode(members))


def test_node_campaigns_only_after_applying_committed_membership_change() -> None:
    raft = node(term=1)
    raft.step("n2", AppendEntries(1, 0, 0, 1, [change(1, MEMBERS), change(2, MEMBERS)], 0))
    raft.campaign()
    assert (raft.role, raft.term) == (Role.FOLLOWER, 1)
    raft.step("n2", TimeoutNow(1))
    assert raft.is_campaign_due
    turn(raft)
    raft.take_committed()
    assert (raft.role, raft.term, raft.is_transfer) == (Role.CANDIDATE, 2, True)


def test_heartbeat_cancels_postponed_election_requested_by_leadership_transfer() -> None:
    raft = node(term=1)
    raft.step("n2", AppendEntries(1, 0, 0, 1, [change(1, MEMBERS)], 0))
    raft.step("n2", TimeoutNow(1))
    raft.step("n2", Heartbeat(1, 1, 0))
    raft.take_committed()
    assert raft.role is Role.FOLLOWER


def test_rejected_candidate_learns_committed_membership_change_from_vote_reply() -> None:
    """The candidate is the only member left. The two removed nodes have longer logs, but it needs no vote of theirs."""
    log = node(terms=[1]).log
    log.append(change(2, Configuration(("n1",))))
    log.take_unpersisted()
    log.became_durable(2)
    raft = Raft("n1", PLAIN, HardState(1, ""), MEMBERS, log, lambda _count: 0)
    candidate(raft)
    raft.step("n2", VoteReply(2, False, False, 3, 1))
    assert raft.log.committed == 0
    raft.step("n3", VoteReply(2, False, False, 2, 1))
    assert (raft.role, raft.log.committed) == (Role.FOLLOWER, 2)
    raft.take_committed()
    candidate(raft)
    assert raft.role is Role.LEADER


def test_leadership_transfer_is_cancelled_when_target_is_removed() -> None:
    raft = established(node())
    raft.propose(EntryKind.COMMANDS, STAMP_MS, b"x")
    raft.transfer("n3")
    raft.use_configuration(Configuration(("n1", "n2")))
    assert raft.transferee is None


def test_pending_read_is_confirmed_by_remaining_members_after_removal() -> None:
    raft = established(node())
    raft.read_index(5)
    turn(raft)
    raft.use_configuration(Configuration(("n1",)))
    assert [read.context for read in ready(raft).reads] == [5]


# -- messages to peers -------------------------------------------------------------------------------------------------


def fetching() -> Raft:
    """Return a leader that has asked the driver for the entries n2 lacks, which are on disk only."""
    raft = node(terms=[1, 1, 2])
    raft.settings = PLAIN._replace(memory_bytes_max=1)
    raft.use_configuration(MEMBERS)
    raft.log.commit(3)
    raft.log.take_committed()
    leader(raft)
    turn(raft)
    raft.step("n2", AppendReply(3, False, 3, 0, 0, 0))
    assert ready(raft).fetches == [("n2", 1, 3)]
    return raft


def test_leader_sends_entries_read_from_disk_only_if_they_still_match_its_log() -> None:
    raft = fetching()
    raft.fetched("n2", 1, entries([1, 1, 1]))
    assert appends(turn(raft)) == {}
    raft.fetched("n2", 2, entries([1], 2))
    assert len(ready(raft).fetches) == 1
    raft.fetched("n2", 1, entries([1, 1]))
    assert [entry.index for entry in appends(turn(raft))["n2"].entries] == [1, 2]


def test_leader_sends_snapshot_when_entries_are_no_longer_on_disk() -> None:
    raft = fetching()
    raft.fetched("n2", 1, [])
    assert [(peer, type(message)) for peer, message in turn(raft)] == [("n2", InstallSnapshot)]


def test_leader_detects_and_resends_lost_append_after_next_heartbeat_reply() -> None:
    raft = established(node())
    raft.propose(EntryKind.COMMANDS, STAMP_MS, b"x")
    assert sorted(appends(turn(raft))) == ["n2", "n3"]
    raft.step("n2", HeartbeatReply(1, 0))
    assert turn(raft) == []
    raft.heartbeat_elapsed = raft.settings.heartbeat_ticks
    raft.tick()
    turn(raft)
    raft.step("n2", HeartbeatReply(1, 0))
    assert turn(raft) == [("n2", AppendEntries(1, 2, 1, 1, [], 0))]
    raft.step("n2", HeartbeatReply(1, 0))
    assert turn(raft) == []
    raft.step("n2", AppendReply(1, False, 2, 1, 1, 0))
    assert [entry.index for entry in appends(turn(raft))["n2"].entries] == [2]


def test_stale_append_acknowledgement_keeps_peer_in_probe_state() -> None:
    raft = established(node())
    raft.peer_unreachable("n2")
    assert raft.progress["n2"].match == 1
    states: list[ProgressState] = []
    for index in (0, 1):
        raft.step("n2", AppendReply(1, True, index, 0, 0, 0))
        states.append(raft.progress["n2"].state)
    assert states == [ProgressState.PROBE, ProgressState.REPLICATE]


def test_peer_that_catches_up_without_snapshot_returns_to_replicate_state() -> None:
    raft = established(node(terms=[1, 1, 1]))
    progress = raft.progress["n2"]
    progress.become_snapshot(4)
    raft.step("n2", AppendReply(2, True, 4, 0, 0, 0))
    assert progress.state is ProgressState.SNAPSHOT
    raft.propose(EntryKind.COMMANDS, STAMP_MS, b"x")
    raft.step("n2", AppendReply(2, True, 5, 0, 0, 0))
    assert (progress.state, progress.next) == (ProgressState.REPLICATE, 6)


def test_leader_ignores_index_suggested_by_follower_if_it_is_beyond_end_of_its_log() -> None:
    raft = leader(node(terms=[1, 1]))
    turn(raft)
    raft.step("n2", AppendReply(2, False, 2, 9, 1, 0))
    assert appends(turn(raft))["n2"].previous_index == 1


@pytest.mark.parametrize("known", [(), (2,)])
def test_membership_changes_take_effect_during_log_replay(known: tuple[int, ...]) -> None:
    log = RaftLog(2, 1, 0, committed=2, runs=[(1, 1)], configuration_indexes=known)
    raft = Raft("n1", PLAIN, HardState(1, ""), MEMBERS, log, lambda _count: 0)
    raft.replayed(entries([1])[0])
    raft.replayed(change(2, Configuration(("n1",))))
    assert (raft.is_sole_voter, log.configuration_indexes, log.applied) == (True, [], 2)


def test_node_marked_as_removed_does_not_campaign_until_leader_contacts_it() -> None:
    raft = node(terms=[1])
    raft.is_removed = True
    raft.campaign()
    for _ in range(2 * raft.election_timeout):
        raft.tick()
    assert (raft.role, raft.ready()) == (Role.FOLLOWER, None)
    raft.step("n2", Heartbeat(1, 0, 0))
    assert not raft.is_removed


# -- leadership transfer -----------------------------------------------------------------------------------------------


def test_leadership_transfer_immediately_probes_target_that_missed_last_append() -> None:
    raft = established(node())
    raft.propose(EntryKind.COMMANDS, STAMP_MS, b"lost")
    turn(raft)
    raft.transfer("n2")
    last = raft.log.last_index
    assert appends(turn(raft))["n2"] == AppendEntries(raft.term, last, raft.term, last - 1, [], 0)
    raft.step("n2", AppendReply(raft.term, False, last, last - 1, raft.term, 0))
    again = appends(turn(raft))["n2"].entries
    assert [entry.payload for entry in again] == [b"lost"]
    raft.step("n2", AppendReply(raft.term, True, last, 0, 0, 0))
    assert ("n2", TimeoutNow(raft.term)) in turn(raft)
