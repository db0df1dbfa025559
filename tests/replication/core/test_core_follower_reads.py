"""Raft core support for reads and writes at a follower: read indexes without a round, and announced commits."""

from __future__ import annotations

from replication.core.membership import Configuration
from replication.core.messages import AppendReply, Heartbeat
from tests.harness.lone_raft import acknowledge, established, leader, node, turn


def test_leader_of_three_nodes_confirms_follower_reads_without_heartbeats_after_first_commit() -> None:
    raft = leader(node())
    assert not raft.confirms_reads_of("n2")
    acknowledge(raft, turn(raft), ["n3"])
    assert raft.confirms_reads_of("n2")


def test_leader_of_five_cannot_confirm_follower_reads_without_heartbeat_round() -> None:
    raft = established(node())
    raft.use_configuration(Configuration(("n1", "n2", "n3", "n4", "n5")))
    assert not raft.confirms_reads_of("n2")


def test_only_leader_confirms_follower_reads_and_only_for_members_with_intact_data() -> None:
    assert not node().confirms_reads_of("n2")
    raft = established(node())
    raft.step("n2", AppendReply(raft.term, False, 0, 0, 0, 0, lost=True))
    assert [raft.confirms_reads_of(peer) for peer in ("stranger", "n2", "n3")] == [False, False, True]


def test_follower_commits_index_announced_by_leader_only_if_term_of_its_entry_matches() -> None:
    raft = node(terms=[1, 1])
    raft.step("n2", Heartbeat(1, 0, 0))
    assert (raft.commit_announced(1, 1), raft.log.committed) == (True, 1)
    assert (raft.commit_announced(1, 3), raft.log.committed, raft.leader_committed) == (False, 1, 3)
    raft.step("n3", Heartbeat(2, 0, 0))
    assert (raft.commit_announced(2, 2), raft.log.committed) == (False, 1)


def test_follower_ignores_announced_commit_index_from_earlier_term_or_after_losing_its_data() -> None:
    raft = node(terms=[1, 1])
    raft.step("n3", Heartbeat(2, 0, 0))
    assert (raft.commit_announced(1, 2), raft.log.committed) == (True, 0)
    raft = node(terms=[1, 1])
    raft.is_quarantined = True
    assert (raft.commit_announced(1, 2), raft.log.committed) == (True, 0)
