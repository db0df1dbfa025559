"""A follower learns its leader's commit index from every message, but that value alone commits no entry."""

from __future__ import annotations

from replication.core.messages import AppendEntries, Heartbeat, HeartbeatReply, Message, RequestVote
from tests.harness.lone_raft import acknowledge, leader, node, turn


def test_heartbeat_carries_leader_commit_index_to_every_peer() -> None:
    raft = leader(node())
    acknowledge(raft, turn(raft), ["n2"])
    raft.heartbeat_elapsed = raft.settings.heartbeat_ticks
    raft.tick()
    told = {peer: message.leader_commit for peer, message in turn(raft) if isinstance(message, Heartbeat)}
    assert told == {"n2": 1, "n3": 1}


def test_leader_sends_commit_index_immediately_to_peer_that_waits_for_it() -> None:
    raft = leader(node())
    raft.awaiting_commits = lambda: ["n2"]
    sent = turn(raft)
    acknowledge(raft, sent, ["n2", "n3"])
    assert [(peer, message.commit_index) for peer, message in turn(raft)] == [("n2", 1)]


def test_learning_leader_commit_index_from_heartbeat_does_not_by_itself_commit_entries() -> None:
    raft = node(terms=[1, 1])
    raft.step("n2", Heartbeat(1, 0, 5, 9))
    assert (raft.leader_committed, raft.log.committed) == (9, 0)
    assert turn(raft) == [("n2", HeartbeatReply(1, 5))]


def test_follower_keeps_highest_commit_index_reported_by_current_leader() -> None:
    raft = node()
    known = [raft.leader_committed]
    messages: list[Message] = [
        Heartbeat(1, 0, 0, 7),
        AppendEntries(1, 0, 0, 5, [], 0),
        AppendEntries(1, 0, 0, 8, [], 0),
    ]
    for message in messages:
        raft.step("n2", message)
        known.append(raft.leader_committed)
    assert known == [None, 7, 7, 8]


def test_follower_learns_leader_commit_index_from_heartbeat_in_older_format() -> None:
    raft = node(terms=[1, 1])
    raft.step("n2", Heartbeat(1, 2, 0))
    assert raft.leader_committed == 2


def test_new_term_clears_commit_index_reported_by_previous_leader() -> None:
    raft = node()
    raft.step("n2", Heartbeat(1, 0, 0, 7))
    raft.step("n3", RequestVote(2, 0, 0, False, False))
    assert raft.leader_committed is None
    raft.step("n3", Heartbeat(2, 0, 0, 3))
    assert raft.leader_committed == 3


def test_node_that_lost_its_data_learns_leader_commit_index_from_heartbeat() -> None:
    raft = node()
    raft.is_quarantined = True
    raft.step("n2", Heartbeat(1, 0, 0, 7))
    assert (raft.leader_committed, raft.is_quarantined) == (7, True)
