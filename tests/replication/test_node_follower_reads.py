"""The Raft driver's support for a follower that serves its own clients: read indexes and announced commits."""

from __future__ import annotations

from replication.core.membership import Configuration
from replication.core.messages import AppendReply, EntryKind, Heartbeat
from tests.replication.fake_node import append, entry, follower, leader


def test_follower_applies_entry_as_soon_as_it_learns_that_leader_committed_it() -> None:
    node = follower()
    node.hear(append(entry(1), entry(2)))
    node.driver.leader_committed(1, 1)
    assert node.applied_indexes == [1]


def test_follower_that_learns_of_commit_before_receiving_entry_applies_it_on_arrival() -> None:
    node = follower()
    node.driver.leader_committed(1, 2)
    node.driver.read_at(2, "reads")
    node.hear(append(entry(1)))
    assert (node.applied_indexes, node.driver.lag_entries) == ([], 2)
    node.hear(append(entry(2), entry(3)))
    assert [event for event in node.told if event.startswith(("apply ", "read "))] == [
        "apply 1",
        "apply 2",
        "read reads",
    ]


def test_follower_does_not_apply_its_entry_when_leader_of_another_term_commits_that_index() -> None:
    node = follower()
    node.hear(append(entry(1), entry(2)))
    node.hear(Heartbeat(2, 0, 0), sender="n3")
    node.driver.leader_committed(2, 2)
    node.driver.leader_committed(1, 2)
    assert node.applied_indexes == []


def test_follower_read_needs_no_heartbeat_round_with_three_voters() -> None:
    node = leader().driver
    assert node.confirms_reads_of("n2")
    assert not node.confirms_reads_of("stranger")
    assert not follower().driver.confirms_reads_of("n2")


def test_follower_read_needs_heartbeat_round_unless_leader_and_follower_are_majority() -> None:
    three, five = ("n1", "n2", "n3"), ("n1", "n2", "n3", "n4", "n5")
    for configuration in (
        Configuration(five),
        Configuration(("n1", "n3", "n4"), learners=("n2",)),
        Configuration(three, outgoing=("n1", "n4", "n5")),
    ):
        node = leader().driver
        node.raft.use_configuration(configuration)
        assert not node.confirms_reads_of("n2")


def test_follower_read_needs_heartbeat_round_if_follower_lost_data_or_leader_has_not_committed_yet() -> None:
    node = leader()
    node.hear(AppendReply(1, False, 0, 0, 0, 0, lost=True))
    assert (node.driver.confirms_reads_of("n2"), node.driver.confirms_reads_of("n3")) == (False, True)
    node.driver.raft.term_start_index = node.driver.commit_index + 1
    assert not node.driver.confirms_reads_of("n3")


def test_leader_sends_new_commit_index_at_once_only_to_follower_that_waits_for_it() -> None:
    node = leader()
    node.driver.raft.awaiting_commits = lambda: ["n3"]
    node.hear(AppendReply(1, True, 1, 0, 0, 0), sender="n3")
    index = node.propose()
    node.report_all()
    node.wire.sent.clear()
    for sender in ("n2", "n3"):
        node.hear(AppendReply(1, True, index, 0, 0, 0), sender=sender)
    assert [(peer, type(sent), sent.commit_index) for peer, sent in node.wire.sent] == [("n3", Heartbeat, index)]


def test_deferred_proposal_is_written_with_next_proposal_or_on_flush() -> None:
    node = leader()
    node.log.appended.clear()
    node.driver.propose(EntryKind.COMMANDS, b"first", None, waits=True)
    node.propose(b"second")
    node.driver.propose(EntryKind.COMMANDS, b"third", None, waits=True)
    node.driver.flush()
    assert [[each.payload for each in entries] for _, entries, _ in node.log.appended] == [
        [b"first", b"second"],
        [b"third"],
    ]
