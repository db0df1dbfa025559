"""ReadIndex at the leader: which reply confirms which read, and when heartbeats are sent (Raft thesis, 6.4)."""

from __future__ import annotations

import pytest

from replication.core.membership import Configuration
from replication.core.messages import AppendReply, EntryKind, Heartbeat, HeartbeatReply, ReadReady
from replication.core.raft import Raft
from replication.errors import NotLeading
from tests.harness.lone_raft import PLAIN, STAMP_MS, acknowledge, established, leader, node, turn


def reads_of(raft: Raft) -> list[ReadReady]:
    """Return the reads that may be served now."""
    ready = raft.ready()
    return [] if ready is None else ready.reads


def asked(raft: Raft) -> dict[str, int]:
    """Return the read round of each outgoing heartbeat, by peer."""
    return {peer: message.read_round for peer, message in turn(raft) if isinstance(message, Heartbeat)}


def test_read_index_on_follower_raises_not_leading() -> None:
    with pytest.raises(NotLeading):
        node().read_index(1)


def test_read_index_waits_until_leader_commits_entry_of_its_term() -> None:
    raft = leader(node())
    raft.read_index(1)
    sent = turn(raft)
    assert not any(isinstance(message, Heartbeat) for _, message in sent)
    acknowledge(raft, sent)
    assert asked(raft) == {"n2": 1}
    raft.step("n2", HeartbeatReply(1, 1))
    assert reads_of(raft) == [ReadReady(1, 1)]


def test_heartbeat_reply_from_earlier_round_does_not_confirm_later_read() -> None:
    """A reply that was delayed by a long pause does not prove that the node is still the leader."""
    raft = established(node(size=5))
    raft.read_index(1)
    assert asked(raft) == {"n2": 1, "n3": 1}
    raft.step("n2", HeartbeatReply(1, 1))
    raft.read_index(2)
    turn(raft)
    raft.step("n3", HeartbeatReply(1, 1))
    assert reads_of(raft) == [ReadReady(1, 1)]
    raft.step("n4", HeartbeatReply(1, 1))
    raft.step("n5", HeartbeatReply(1, 1))
    assert reads_of(raft) == []
    raft.step("n2", HeartbeatReply(1, 2))
    raft.step("n2", HeartbeatReply(1, 2))
    assert reads_of(raft) == []
    raft.step("n3", HeartbeatReply(1, 2))
    assert reads_of(raft) == [ReadReady(2, 1)]


def test_reads_arriving_during_read_index_round_are_batched_into_next_round() -> None:
    raft = established(node())
    raft.read_index(1)
    assert asked(raft) == {"n2": 1}
    for context in (2, 3):
        raft.read_index(context)
        assert asked(raft) == {}
    raft.step("n2", HeartbeatReply(1, 1))
    ready = raft.ready()
    assert ready is not None
    assert ready.reads == [ReadReady(1, 1)]
    assert [message.read_round for _, message in ready.messages if isinstance(message, Heartbeat)] == [3]
    raft.step("n3", HeartbeatReply(1, 3))
    assert reads_of(raft) == [ReadReady(2, 1), ReadReady(3, 1)]


def test_read_index_round_uses_outgoing_appends_instead_of_heartbeats() -> None:
    raft = established(node())
    raft.propose(EntryKind.COMMANDS, STAMP_MS, b"x")
    raft.read_index(1)
    assert asked(raft) == {}
    raft.step("n2", AppendReply(1, True, 2, 0, 0, 1))
    assert reads_of(raft) == [ReadReady(1, 1)]


def test_read_index_round_adds_heartbeats_when_appends_do_not_reach_majority() -> None:
    raft = established(node(size=5))
    for peer in ("n3", "n4", "n5"):
        raft.progress[peer].is_awaited = True
    raft.propose(EntryKind.COMMANDS, STAMP_MS, b"x")
    raft.read_index(1)
    assert asked(raft) == {"n3": 1}


def test_unanswered_read_index_round_is_resent_to_all_peers() -> None:
    raft = established(node())
    raft.read_index(1)
    asked(raft)
    raft.tick()
    asked(raft)
    raft.tick()
    assert asked(raft) == {"n2": 1, "n3": 1}
    raft.step("n3", HeartbeatReply(1, 1))
    assert reads_of(raft) == [ReadReady(1, 1)]
    raft.read_index(2)
    assert asked(raft) == {"n3": 2}


def test_read_index_round_is_sent_to_peers_that_replied_most_recently() -> None:
    raft = established(node(size=5))
    for peer, answered in (("n2", 1), ("n3", 3), ("n4", 2), ("n5", 3)):
        raft.progress[peer].read_round = answered
    raft.reads.round = 3
    raft.read_index(1)
    assert asked(raft) == {"n3": 4, "n5": 4}


def test_peers_for_read_index_rounds_are_chosen_anew_after_tick() -> None:
    raft = established(node())
    raft.read_index(1)
    assert asked(raft) == {"n2": 1}
    raft.step("n2", HeartbeatReply(1, 1))
    raft.progress["n2"].read_round, raft.progress["n3"].read_round = 0, 1
    raft.reads.tick()
    raft.read_index(2)
    assert asked(raft) == {"n3": 2}


def test_read_index_round_does_not_go_to_peer_that_was_just_removed() -> None:
    raft = established(node())
    raft.read_index(1)
    assert asked(raft) == {"n2": 1}
    raft.step("n2", HeartbeatReply(1, 1))
    raft.use_configuration(Configuration(("n1", "n3")))
    turn(raft)
    raft.read_index(2)
    assert asked(raft) == {"n3": 2}


def test_read_index_needs_both_majorities_of_joint_configuration() -> None:
    raft = established(node(size=5))
    raft.use_configuration(Configuration(("n1", "n2", "n3"), outgoing=("n1", "n4", "n5")))
    raft.read_index(1)
    assert asked(raft) == {"n2": 1, "n3": 1, "n4": 1}
    for peer in ("n2", "n3"):
        raft.step(peer, HeartbeatReply(1, 1))
    assert reads_of(raft) == []
    raft.step("n4", HeartbeatReply(1, 1))
    assert reads_of(raft) == [ReadReady(1, 1)]


def test_learner_reply_does_not_confirm_read_index() -> None:
    raft = established(node())
    raft.use_configuration(Configuration(("n1", "n2"), learners=("n3",)))
    raft.read_index(1)
    assert asked(raft) == {"n2": 1}
    raft.step("n3", HeartbeatReply(1, 1))
    assert reads_of(raft) == []
    raft.step("n2", HeartbeatReply(1, 1))
    assert reads_of(raft) == [ReadReady(1, 1)]


def test_single_voter_confirms_read_index_immediately() -> None:
    raft = established(node(size=1))
    raft.read_index(7)
    assert reads_of(raft) == [ReadReady(7, 1)]


def test_leader_that_steps_down_fails_its_pending_reads() -> None:
    raft = established(node())
    raft.read_index(1)
    turn(raft)
    raft.read_index(2)
    raft.step("n2", Heartbeat(2, 0, 0))
    ready = raft.ready()
    assert ready is not None
    assert (ready.reads, ready.lost_reads) == ([], [1, 2])


def test_leader_lease_starts_at_heartbeat_send_and_ends_before_election_timeout() -> None:
    raft = established(node())
    raft.settings = PLAIN._replace(leader_lease=True)
    held = [raft.has_lease]
    for _ in range(10):
        raft.tick()
    turn(raft)
    raft.tick()
    raft.step("n2", HeartbeatReply(1, 1))
    for _ in range(36):
        held.append(raft.has_lease)
        raft.tick()
    assert held == [False] + [True] * 34 + [False] * 2


def test_leader_has_no_lease_before_first_commit_or_during_leadership_transfer() -> None:
    raft = leader(node(size=1))
    held = [raft.has_lease]
    turn(raft)
    held.append(raft.has_lease)
    raft = established(node())
    raft.reads.lease_tick = 0
    held.append(raft.has_lease)
    raft.transfer("n2")
    held.append(raft.has_lease)
    assert held == [False, True, True, False]


def test_follower_does_not_abandon_unreachable_leader_early_when_lease_reads_are_enabled() -> None:
    raft = node(term=1)
    raft.settings = PLAIN._replace(leader_lease=True)
    raft.step("n2", Heartbeat(1, 0, 0))
    raft.peer_unreachable("n2")
    assert raft.leader == "n2"


def test_leader_commits_no_further_than_its_limit_until_that_is_raised() -> None:
    raft = established(node())
    raft.limit_commit = lambda index: min(index, 2)
    for _ in range(2):
        raft.propose(EntryKind.COMMANDS, STAMP_MS, b"x")
    acknowledge(raft, turn(raft))
    assert (raft.log.committed, raft.log.last_index) == (2, 3)
    raft.limit_commit = None
    raft.commit_limit_raised()
    assert raft.log.committed == 3


def test_raised_commit_limit_has_no_effect_on_follower() -> None:
    raft = node()
    raft.commit_limit_raised()
    assert raft.ready() is None
