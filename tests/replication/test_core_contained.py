"""A node whose state machine has diverged avoids becoming leader, but still votes and stores the log."""

from __future__ import annotations

from replication.core.candidate import LAST_RESORT_TIMEOUTS
from replication.core.messages import (
    AppendEntries,
    AppendReply,
    Heartbeat,
    InstallSnapshot,
    RequestVote,
    TimeoutNow,
    VoteReply,
)
from replication.core.raft import Role
from tests.harness.lone_raft import PLAIN, entries, established, node, ticks_until_term_grows, turn


def contained(**settings):
    raft = node(**settings)
    raft.is_contained = True
    return raft


def test_node_with_diverged_data_still_votes_and_acknowledges_appends():
    raft = contained()
    raft.step("n2", RequestVote(1, 0, 0, False, False))
    assert turn(raft) == [("n2", VoteReply(1, True, False))]
    raft.step("n2", AppendEntries(1, 0, 0, 0, entries([1]), 0))
    assert turn(raft) == [("n2", AppendReply(1, True, 1, 0, 0, 0))]


def test_node_with_diverged_data_does_not_campaign_when_told_to_or_when_leader_disconnects():
    raft = contained(term=1)
    for _ in range(2 * LAST_RESORT_TIMEOUTS):
        raft.step("n2", Heartbeat(1, 0, 0))
        raft.step("n2", TimeoutNow(1))
        raft.peer_unreachable("n2")
        for _ in range(2 * PLAIN.election_ticks_max):
            raft.tick()
        assert (raft.role, raft.term) == (Role.FOLLOWER, 1)


def test_node_with_diverged_data_campaigns_only_after_long_time_without_leader():
    raft = contained(terms=[1])
    for _ in range(2):
        assert ticks_until_term_grows(raft) >= LAST_RESORT_TIMEOUTS * PLAIN.election_ticks_min


def test_leader_with_diverged_data_sends_no_snapshot():
    for is_contained in (False, True):
        raft = established(node(terms=[1, 1, 1]))
        raft.is_contained = is_contained
        raft.log.retain_bytes = 0
        raft.log._drop_applied()
        raft.log.compact(raft.log.applied)
        progress = raft.progress["n2"]
        progress.lost(0)
        progress.lost_seen = False
        sent = []
        for _ in range(PLAIN.heartbeat_ticks):
            raft.tick()
            sent += turn(raft)
        assert any(isinstance(message, InstallSnapshot) for _, message in sent) is not is_contained
