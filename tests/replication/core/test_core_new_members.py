"""A new member gets the snapshot that the driver offers, although the leader has the entries."""

import pytest

from replication.core.messages import AppendEntries, AppendReply, HeartbeatReply, InstallSnapshot
from tests.harness.lone_raft import established, node, turn

SNAPSHOT_INDEX = 4


def leader_offering(*offers):
    """Return a leader with six entries, whose driver makes these offers in turn."""
    raft = established(node(terms=[1] * 5))
    left = list(offers)
    raft.offer_snapshot = lambda _next_index: left.pop(0)
    return raft


def has_only(raft, last_index, *, is_learner=False):
    progress = raft.progress["n3"]
    progress.match, progress.is_learner = last_index, is_learner
    progress.become_probe()


def sent(raft):
    """Return what n3 gets next: the index of a snapshot, or the first index of entries."""
    messages = [message for peer, message in turn(raft) if peer == "n3"]
    snapshots = [("snapshot", each.last_index) for each in messages if type(each) is InstallSnapshot]
    return snapshots + [("entries", each.previous_index + 1) for each in messages if type(each) is AppendEntries]


@pytest.mark.parametrize(
    ("last_index", "is_learner", "offers", "expected"),
    [
        (0, False, [SNAPSHOT_INDEX], ("snapshot", SNAPSHOT_INDEX)),
        (0, True, [0], ("entries", 1)),
        (2, True, [SNAPSHOT_INDEX], ("snapshot", SNAPSHOT_INDEX)),
        (2, False, [], ("entries", 3)),
        (6, True, [], ("entries", 7)),
    ],
)
def test_only_an_empty_peer_or_a_lagging_learner_gets_the_offered_snapshot(last_index, is_learner, offers, expected):
    raft = leader_offering(*offers)
    has_only(raft, last_index, is_learner=is_learner)
    assert sent(raft) == [expected]


def test_new_member_gets_no_entries_while_its_snapshot_is_being_taken():
    raft = leader_offering(None, SNAPSHOT_INDEX)
    has_only(raft, 0)
    assert sent(raft) + sent(raft) == []
    raft.step("n3", HeartbeatReply(raft.term, 0))
    assert sent(raft) == [("snapshot", SNAPSHOT_INDEX)]


def test_no_snapshot_is_requested_for_a_silent_member():
    raft = leader_offering()
    has_only(raft, 0)
    raft.progress["n3"].recent_active = False
    assert sent(raft) == []


def test_contained_leader_sends_a_new_member_entries():
    raft = leader_offering()
    raft.is_contained = True
    has_only(raft, 0)
    assert sent(raft) == [("entries", 1)]


@pytest.mark.parametrize(("has_arrived", "expected"), [(True, ("entries", 5)), (False, ("snapshot", 5))])
def test_learner_gets_a_second_snapshot_only_if_the_first_has_failed(has_arrived, expected):
    raft = leader_offering(SNAPSHOT_INDEX, 5)
    has_only(raft, 0, is_learner=True)
    sent(raft)
    raft.snapshot_sent("n3", has_arrived)
    raft.step("n3", HeartbeatReply(raft.term, 0))
    assert sent(raft) == [expected]
    raft.step("n3", AppendReply(raft.term, True, 6, 0, 0, 0))
    assert not raft.progress["n3"].has_snapshot
