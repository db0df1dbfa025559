"""What the driver does for a follower that serves its own clients: read indexes and announced commits."""

from __future__ import annotations

from replication.core.membership import Configuration
from replication.core.messages import AppendReply, EntryKind, Heartbeat
from tests.replication.node_bench import append, entry, follower, leader


def test_an_announced_commit_is_applied_at_once() -> None:
    bench = follower()
    bench.hear(append(entry(1), entry(2)))
    bench.node.leader_committed(1, 1)
    assert bench.applied_indexes == [1]


def test_a_commit_that_overtakes_its_entry_is_applied_when_the_entry_arrives() -> None:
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


def test_an_announcement_commits_no_entry_of_another_term() -> None:
    bench = follower()
    bench.hear(append(entry(1), entry(2)))
    bench.hear(Heartbeat(2, 0, 0), sender="n3")
    bench.node.leader_committed(2, 2)
    bench.node.leader_committed(1, 2)
    assert bench.applied_indexes == []


def test_a_leader_and_one_voter_of_three_need_no_round() -> None:
    node = leader().node
    assert node.confirms_reads_of("n2")
    assert not node.confirms_reads_of("stranger")
    assert not follower().node.confirms_reads_of("n2")


def test_a_round_is_needed_unless_the_two_are_a_majority_of_every_set_of_voters() -> None:
    three, five = ("n1", "n2", "n3"), ("n1", "n2", "n3", "n4", "n5")
    for configuration in (
        Configuration(five),
        Configuration(("n1", "n3", "n4"), learners=("n2",)),
        Configuration(three, outgoing=("n1", "n4", "n5")),
    ):
        node = leader().node
        node.raft.use_configuration(configuration)
        assert not node.confirms_reads_of("n2")


def test_a_round_is_needed_for_a_peer_that_has_lost_data_and_before_the_first_commit() -> None:
    bench = leader()
    bench.hear(AppendReply(1, False, 0, 0, 0, 0, lost=True))
    assert (bench.node.confirms_reads_of("n2"), bench.node.confirms_reads_of("n3")) == (False, True)
    bench.node.raft.term_start_index = bench.node.commit_index + 1
    assert not bench.node.confirms_reads_of("n3")


def test_a_peer_that_awaits_commits_learns_of_each_at_once_and_the_other_does_not() -> None:
    bench = leader()
    bench.node.raft.awaits_commits = lambda peer: peer == "n3"
    bench.hear(AppendReply(1, True, 1, 0, 0, 0), sender="n3")
    index = bench.propose()
    bench.report_all()
    bench.wire.sent.clear()
    for sender in ("n2", "n3"):
        bench.hear(AppendReply(1, True, index, 0, 0, 0), sender=sender)
    assert [(peer, type(sent), sent.commit_index) for peer, sent in bench.wire.sent] == [("n3", Heartbeat, index)]


def test_an_entry_that_waits_shares_the_write_of_the_next_or_goes_alone_when_flushed() -> None:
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
