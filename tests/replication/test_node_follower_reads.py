"""The Raft driver's support for a follower that serves its own clients: read indexes and announced commits."""

from __future__ import annotations

from replication.core.membership import Configuration
from replication.core.messages import AppendReply, EntryKind, Heartbeat
from tests.replication.node_bench import append, entry, follower, leader


def test_follower_applies_entry_immediately_on_commit_notice() -> None:
    bench = follower()
    bench.hear(append(entry(1), entry(2)))
    bench.node.leader_committed(1, 1)
    assert bench.applied_indexes == [1]


def test_commit_notice_received_before_its_entry_takes_effect_when_entry_arrives() -> None:
    bench = follower()
    bench.node.leader_committed(1, 2)
    bench.node.read_at(2, "reads")
    bench.hear(append(entry(1)))
    assert (bench.applied_indexes, bench.node.lag_entries) == ([], 2)
    bench.hear(append(entry(2), entry(3)))
    assert [event for event in bench.told if event.startswith(("apply ", "read "))] == [
        "apply 1",
        "apply 2",
        "read reads",
    ]


def test_commit_notice_does_not_commit_entry_of_another_term() -> None:
    bench = follower()
    bench.hear(append(entry(1), entry(2)))
    bench.hear(Heartbeat(2, 0, 0), sender="n3")
    bench.node.leader_committed(2, 2)
    bench.node.leader_committed(1, 2)
    assert bench.applied_indexes == []


def test_follower_read_needs_no_heartbeat_round_with_three_voters() -> None:
    node = leader().node
    assert node.confirms_reads_of("n2")
    assert not node.confirms_reads_of("stranger")
    assert not follower().node.confirms_reads_of("n2")


def test_follower_read_needs_heartbeat_round_unless_leader_and_follower_are_majority() -> None:
    three, five = ("n1", "n2", "n3"), ("n1", "n2", "n3", "n4", "n5")
    for configuration in (
        Configuration(five),
        Configuration(("n1", "n3", "n4"), learners=("n2",)),
        Configuration(three, outgoing=("n1", "n4", "n5")),
    ):
        node = leader().node
        node.raft.use_configuration(configuration)
        assert not node.confirms_reads_of("n2")


def test_follower_read_needs_heartbeat_round_after_data_loss_or_before_first_commit() -> None:
    bench = leader()
    bench.hear(AppendReply(1, False, 0, 0, 0, 0, lost=True))
    assert (bench.node.confirms_reads_of("n2"), bench.node.confirms_reads_of("n3")) == (False, True)
    bench.node.raft.term_start_index = bench.node.commit_index + 1
    assert not bench.node.confirms_reads_of("n3")


def test_leader_sends_commit_immediately_only_to_peer_that_waits_for_it() -> None:
    bench = leader()
    bench.node.raft.awaits_commits = lambda peer: peer == "n3"
    bench.hear(AppendReply(1, True, 1, 0, 0, 0), sender="n3")
    index = bench.propose()
    bench.report_all()
    bench.wire.sent.clear()
    for sender in ("n2", "n3"):
        bench.hear(AppendReply(1, True, index, 0, 0, 0), sender=sender)
    assert [(peer, type(sent), sent.commit_index) for peer, sent in bench.wire.sent] == [("n3", Heartbeat, index)]


def test_deferred_proposal_is_written_with_next_proposal_or_on_flush() -> None:
    bench = leader()
    bench.log.appended.clear()
    bench.node.propose(EntryKind.COMMANDS, b"first", None, waits=True)
    bench.propose(b"second")
    bench.node.propose(EntryKind.COMMANDS, b"third", None, waits=True)
    bench.node.flush()
    assert [[each.payload for each in entries] for _, entries, _ in bench.log.appended] == [
        [b"first", b"second"],
        [b"third"],
    ]
