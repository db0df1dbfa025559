"""The Raft driver with peers: which messages are sent before the disk write completes, and which only after it."""

from __future__ import annotations

import pytest

import replication.node
from replication.core.membership import ADD_LEARNER, Change
from replication.core.messages import (
    AppendReply,
    HardState,
    Heartbeat,
    InstallSnapshot,
    RequestVote,
    VoteReply,
)
from replication.errors import Stopped
from tests.replication.node_bench import THREE, Bench, append, entry, follower, forget, leader

# -- the order ---------------------------------------------------------------------------------------------------------


def test_leader_sends_entries_in_parallel_with_its_own_disk_write() -> None:
    bench = leader()
    bench.propose()
    assert bench.told == [
        "proposed",
        "persisting",
        "append 3",
        "sending",
        "send n2 AppendEntries",
        "sent",
    ]
    bench.hear(AppendReply(1, True, 2, 0, 0, 0))
    assert bench.applied_indexes == []
    bench.report_all()
    assert bench.applied_indexes == [2]


def test_follower_acknowledges_entries_only_after_disk_write_completes() -> None:
    bench = follower()
    bench.hear(append(entry(1), entry(2)))
    assert bench.told == ["persisting", "append 2"]
    bench.report_all()
    assert bench.told[2:] == ["durable", "promising", "send n2 AppendReply", "promised"]
    assert bench.wire.sent[-1] == ("n2", AppendReply(1, True, 2, 0, 0, 0))


def test_vote_reply_is_sent_only_after_vote_is_durable() -> None:
    bench = Bench(voters=3)
    bench.node.start()
    bench.hear(RequestVote(1, 0, 0, False, False))
    assert bench.log.appended[-1][0] == HardState(1, "n2")
    assert bench.wire.sent == []
    assert bench.told[-2:] == ["voting", "None leads 1"]
    bench.report_all()
    assert bench.wire.sent == [("n2", VoteReply(1, True, False))]


def test_duplicate_append_is_acknowledged_only_after_pending_disk_write() -> None:
    bench = follower()
    bench.hear(append(entry(1)))
    bench.hear(append(entry(1)))
    assert bench.wire.sent == []
    bench.report_all()
    assert [type(message) for _, message in bench.wire.sent] == [AppendReply], "the second replaces the first"
    forget(bench)
    bench.hear(append(entry(1)))
    assert bench.told == ["promising", "send n2 AppendReply", "promised"]


def test_pending_append_acknowledgement_is_not_sent_after_term_change() -> None:
    bench = follower()
    bench.hear(append(entry(1)))
    bench.hear(Heartbeat(2, 0, 0), sender="n3")
    bench.report_all()
    assert [peer for peer, message in bench.wire.sent if isinstance(message, AppendReply)] == []


def test_commit_index_is_persisted_with_entries_unless_node_is_sole_voter() -> None:
    bench = follower()
    bench.hear(append(entry(1)))
    bench.report_all()
    bench.hear(append(entry(2), commit_index=1))
    assert bench.log.marks[-2:] == [0, 1]
    alone = Bench()
    alone.elect()
    alone.propose()
    alone.report_all()
    alone.propose()
    assert set(alone.log.marks) == {0}


def test_follower_log_time_is_not_earlier_than_its_received_entries() -> None:
    bench = follower()
    bench.now_ms = 100
    bench.hear(append(entry(1)))
    assert bench.node.log_time.now_ms() == 2_001


def test_leader_change_is_reported_once_per_change() -> None:
    bench = Bench(voters=3)
    bench.node.start()
    for _ in range(3):
        bench.hear(Heartbeat(1, 0, 0))
    bench.node.peer_lost("n2")
    bench.hear(Heartbeat(2, 0, 0), sender="n3")
    assert [line for line in bench.told if "leads" in line] == ["n2 leads 1", "None leads 1", "n3 leads 2"]


def test_failed_log_write_stops_leader_before_it_sends_entry() -> None:
    bench = leader()
    bench.log.has_failed = True
    bench.propose()
    assert bench.node.is_stopped
    assert bench.wire.sent == []


def test_disk_failure_while_recording_membership_change_stops_node() -> None:
    bench = Bench()
    bench.elect()
    outcome: list[Exception | None] = []
    bench.node.change([Change(ADD_LEARNER, "n2", "host:1")], outcome.append)
    [(_, _, token)] = bench.log.appended
    bench.log.has_failed = True
    bench.node.durable(token)
    assert outcome == [None]
    assert bench.node.is_stopped


# -- what a node refuses -----------------------------------------------------------------------------------------------


def test_stopped_node_ignores_messages_ticks_and_snapshots() -> None:
    bench = follower()
    bench.hear(append(entry(1)))
    bench.node.stop()
    forget(bench)
    bench.node.tick()
    bench.node.peer_lost("n2")
    bench.node.snapshot_sent("n2", True)
    bench.node.snapshot_received("n2", InstallSnapshot(1, 9, 1, THREE))
    bench.node.replay_some(lambda: False)
    bench.hear(append(entry(2)))
    bench.report_all()
    with pytest.raises(Stopped):
        bench.node.transfer("n2")
    assert bench.told == []


def test_install_snapshot_sent_as_plain_raft_message_is_ignored() -> None:
    bench = follower()
    bench.hear(InstallSnapshot(1, 9, 1, THREE))
    assert bench.told == []


def test_follower_accepts_no_entries_while_apply_backlog_is_over_limit() -> None:
    bench = follower()
    bench.node.raft.settings = bench.node.raft.settings._replace(uncommitted_bytes_max=10)
    assert bench.node.hold()
    bench.hear(append(entry(1, payload=b"x" * 11)))
    bench.hear(append(entry(2)), Heartbeat(1, 1, 0))
    assert bench.node.last_index == 2, "an uncommitted entry may need a later one to commit"
    bench.hear(append(entry(3)), Heartbeat(1, 2, 0))
    assert (bench.node.last_index, bench.node.commit_index) == (2, 2)
    bench.node.restored()
    bench.hear(append(entry(3)))
    assert bench.node.last_index == 3


# -- snapshots ---------------------------------------------------------------------------------------------------------


def received(index: int, term: int = 1) -> InstallSnapshot:
    return InstallSnapshot(1, index, term, THREE)


LARGE = bytes(replication.node.LARGE_BYTES)


def follower_of_large_entries() -> Bench:
    """Return a follower that has acknowledged one."""
    bench = follower()
    bench.hear(append(entry(1, payload=LARGE)))
    bench.report_all()
    bench.soon.pop()()
    return bench


def test_a_follower_acknowledges_before_it_applies_large_entries() -> None:
    bench = follower_of_large_entries()
    forget(bench)
    bench.hear(append(entry(2, payload=LARGE), commit_index=1))
    bench.report_all()
    assert bench.told == ["persisting", "append 3", "durable", "promising", "send n2 AppendReply", "promised"]
    [apply] = bench.soon
    apply()
    assert bench.applied_indexes == [1]
    bench.hear(Heartbeat(1, 2, 0))
    assert bench.applied_indexes == [1, 2], "nothing is on its way to the disk"


def test_follower_applies_large_entries_after_two_ticks_despite_slow_disk() -> None:
    bench = follower_of_large_entries()
    bench.hear(append(entry(2, payload=LARGE), commit_index=1))
    bench.node.tick()
    bench.hear(append(entry(3, payload=LARGE), commit_index=1))
    assert bench.applied_indexes == []
    bench.node.tick()
    assert bench.applied_indexes == [1]
    bench.report_all()
    assert bench.applied_indexes == [1]


def test_follower_applies_small_entries_as_soon_as_committed() -> None:
    bench = follower()
    bench.hear(append(entry(1)))
    bench.hear(append(entry(2), commit_index=1))
    assert bench.applied_indexes == [1]
    assert bench.soon == []


def test_a_leader_applies_large_entries_as_they_are_committed() -> None:
    bench = leader()
    bench.propose(LARGE)
    bench.report_all()
    bench.hear(AppendReply(1, True, 2, 0, 0, 0))
    assert bench.applied_indexes == [2]


def test_stopped_node_does_not_apply_deferred_large_entries() -> None:
    bench = follower_of_large_entries()
    bench.hear(append(entry(2, payload=LARGE), commit_index=1))
    bench.report_all()
    bench.node.stop()
    bench.soon.pop()()
    assert bench.applied_indexes == []


def test_received_snapshot_resets_log_and_then_restores_state_machine() -> None:
    bench = follower()
    bench.node.snapshot_received("n2", received(50))
    assert bench.told == [
        "persisting",
        "restart behind 50 of term 1",
        "append 2",
        "restoring",
        "restore 50",
    ]
    bench.report_all()
    assert bench.wire.sent == [("n2", AppendReply(1, True, 50, 0, 0, 0))]
    bench.node.restored()
    assert bench.told[-2:] == ["restored", "members n1 n2 n3"]
    bench.hear(append(entry(51), commit_index=51))
    assert bench.applied_indexes == [51]


def test_a_newer_snapshot_is_restored_after_the_one_that_is_being_loaded() -> None:
    bench = follower()
    bench.node.snapshot_received("n2", received(50))
    bench.report_all()
    bench.node.snapshot_received("n2", received(70))
    assert bench.told.count("restore 70") == 0
    bench.node.restored()
    assert bench.told[-1] == "restore 70"
    restoring = [bench.node.is_restoring]
    bench.node.restored()
    restoring.append(bench.node.is_restoring)
    assert restoring == [True, False]
    assert bench.told.count("members n1 n2 n3") == 1


def test_snapshot_restore_finishing_after_node_stop_has_no_effect() -> None:
    bench = follower()
    bench.node.snapshot_received("n2", received(50))
    bench.node.stop()
    forget(bench)
    bench.node.restored()
    assert bench.told == []


def test_received_snapshot_cancels_pending_log_replay() -> None:
    bench = Bench(voters=3, stored=5, term=1, committed=2)
    bench.node.start()
    bench.hear(Heartbeat(1, 2, 0))
    bench.node.snapshot_received("n2", received(50))
    bench.node.restored()
    assert bench.node.is_replayed
    assert bench.log.reads == 0
    assert bench.applied_indexes == []
