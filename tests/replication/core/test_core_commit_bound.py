"""A leader knows how far a peer can have committed, although the peer's replies are lost."""

from __future__ import annotations

import pytest

from replication.core import leader
from replication.core.membership import Configuration, encode
from replication.core.messages import AppendEntries, Entry, EntryKind, HardState, HeartbeatReply, VoteReply
from replication.core.raft import Raft
from replication.core.state import Role
from tests.harness.lone_raft import PLAIN, acknowledge, candidate, established, node, turn


def commit_one(raft, kind=EntryKind.COMMANDS, payload=b"x"):
    """Commit an entry with the help of n2, and return what n3 is sent meanwhile."""
    leader.append(raft, kind, payload)
    sent = turn(raft)
    acknowledge(raft, sent, ["n2"])
    return [message for peer, message in sent + turn(raft) if peer == "n3"]


def commit_indexes(messages):
    return [message.commit_index for message in messages if isinstance(message, AppendEntries)]


def test_peer_whose_replies_are_lost_is_told_of_no_further_commits():
    raft = established(node())
    told = [commit_indexes(commit_one(raft)) for _ in range(3)]
    assert (told, raft.log.committed, raft.progress["n3"].commit_bound) == ([[1], [1], [1]], 4, 1)


def test_commit_bound_covers_entries_that_a_peer_has_not_acknowledged():
    raft = established(node())
    commit_one(raft)
    raft.step("n3", HeartbeatReply(raft.term, 0))
    assert commit_indexes(commit_one(raft)) == [2]
    assert (raft.progress["n3"].match, raft.progress["n3"].commit_bound) == (1, 2)


def test_responding_peer_gets_entries_but_no_commits_while_they_are_held():
    raft = established(node())
    progress = raft.progress["n3"]
    progress.commit_holds = 1
    for _ in range(2):
        acknowledge(raft, [("n3", message) for message in commit_one(raft)])
    raft.heartbeat_elapsed = raft.settings.heartbeat_ticks
    raft.tick()
    assert {message.commit_index for peer, message in turn(raft) if peer == "n3"} == {1}
    assert (progress.match, progress.commit_bound) == (3, 1)
    progress.commit_holds = 0
    assert commit_indexes(commit_one(raft)) == [3]


def test_held_peer_that_waits_for_commits_gets_no_heartbeat_for_each_reply():
    raft = established(node())
    raft.awaiting_commits = lambda: ["n3"]
    raft.progress["n3"].commit_holds = 1
    acknowledge(raft, [("n3", message) for message in commit_one(raft)])
    assert turn(raft) == []


def test_held_peer_that_is_behind_cannot_commit_the_entries_that_it_catches_up_on():
    raft = established(node(settings=PLAIN._replace(inflight_messages_max=1)))
    progress = raft.progress["n3"]
    first = commit_one(raft)
    commit_one(raft)
    raft.step("n3", HeartbeatReply(raft.term, 0))
    assert commit_indexes(message for _, message in turn(raft)) == [3]
    progress.commit_holds, bound = 1, progress.commit_bound
    acknowledge(raft, [("n3", message) for message in first])
    assert (commit_indexes(message for _, message in turn(raft)), progress.commit_bound) == ([bound], 2)


@pytest.mark.parametrize("holds", [0, 1])
def test_membership_change_always_travels_with_the_current_commit_index(holds):
    raft = established(node())
    commit_one(raft)
    raft.progress["n3"].commit_holds = holds
    assert commit_indexes(commit_one(raft, EntryKind.CONFIGURATION, encode(raft.configuration))) == [2]


@pytest.mark.parametrize(("has_change", "committed"), [(False, 0), (True, 1)])
def test_candidate_adopts_a_voters_commit_index_only_if_its_log_has_a_membership_change(has_change, committed):
    log = node(terms=[1]).log
    members = Configuration(("n1", "n2", "n3"))
    if has_change:
        log.append(Entry(1, 2, EntryKind.CONFIGURATION, 0, encode(members)))
        log.take_unpersisted()
        log.became_durable(2)
    raft = candidate(Raft("n1", PLAIN, HardState(1, ""), members, log, lambda _count: 0))
    raft.step("n2", VoteReply(2, False, False, 1, 1))
    assert (raft.role, raft.log.committed) == (Role.CANDIDATE, committed)


def test_commit_bound_of_a_member_that_is_added_again_covers_what_it_may_have_learned_before():
    raft = established(node())
    commit_one(raft)
    del raft.progress["n3"]
    leader.add_progress(raft, is_active=False)
    assert raft.progress["n3"].commit_bound == raft.log.committed == 2
