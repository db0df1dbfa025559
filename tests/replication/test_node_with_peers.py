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
from tests.replication.fake_node import THREE, FakeNode, append, entry, follower, forget, leader

# -- the order ---------------------------------------------------------------------------------------------------------


def test_leader_sends_entries_in_parallel_with_its_own_disk_write() -> None:
    node = leader()
    node.propose()
    assert node.told == [
        "proposed",
        "persisting",
        "append 3",
        "sending",
        "send n2 AppendEntries",
        "sent",
    ]
    node.hear(AppendReply(1, True, 2, 0, 0, 0))
    assert node.applied_indexes == []
    node.report_all()
    assert node.applied_indexes == [2]


def test_follower_acknowledges_entries_only_after_disk_write_completes() -> None:
    node = follower()
    node.hear(append(entry(1), entry(2)))
    assert node.told == ["persisting", "append 2"]
    node.report_all()
    assert node.told[2:] == ["durable", "promising", "send n2 AppendReply", "promised"]
    assert node.wire.sent[-1] == ("n2", AppendReply(1, True, 2, 0, 0, 0))


def test_vote_reply_is_sent_only_after_vote_is_durable() -> None:
    node = FakeNode(voters=3)
    node.driver.start()
    node.hear(RequestVote(1, 0, 0, False, False))
    assert node.log.appended[-1][0] == HardState(1, "n2")
    assert node.wire.sent == []
    assert node.told[-2:] == ["voting", "None leads 1"]
    node.report_all()
    assert node.wire.sent == [("n2", VoteReply(1, True, False))]


def test_duplicate_append_is_acknowledged_only_after_pending_disk_write() -> None:
    node = follower()
    node.hear(append(entry(1)))
    node.hear(append(entry(1)))
    assert node.wire.sent == []
    node.report_all()
    assert [type(message) for _, message in node.wire.sent] == [AppendReply], "the second replaces the first"
    forget(node)
    node.hear(append(entry(1)))
    assert node.told == ["promising", "send n2 AppendReply", "promised"]


def test_pending_append_acknowledgement_is_not_sent_after_term_change() -> None:
    node = follower()
    node.hear(append(entry(1)))
    node.hear(Heartbeat(2, 0, 0), sender="n3")
    node.report_all()
    assert [peer for peer, message in node.wire.sent if isinstance(message, AppendReply)] == []


def test_commit_index_is_persisted_with_entries_unless_node_is_sole_voter() -> None:
    node = follower()
    node.hear(append(entry(1)))
    node.report_all()
    node.hear(append(entry(2), commit_index=1))
    assert node.log.marks[-2:] == [0, 1]
    alone = FakeNode()
    alone.elect()
    alone.propose()
    alone.report_all()
    alone.propose()
    assert set(alone.log.marks) == {0}


def test_current_time_on_follower_is_never_before_timestamp_of_entries_it_received() -> None:
    node = follower()
    node.now_ms = 100
    node.hear(append(entry(1)))
    assert node.driver.log_time.now_ms() == 2_001


def test_leader_change_is_reported_once_per_change() -> None:
    node = FakeNode(voters=3)
    node.driver.start()
    for _ in range(3):
        node.hear(Heartbeat(1, 0, 0))
    node.driver.peer_lost("n2")
    node.hear(Heartbeat(2, 0, 0), sender="n3")
    assert [line for line in node.told if "leads" in line] == ["n2 leads 1", "None leads 1", "n3 leads 2"]


def test_failed_log_write_stops_leader_before_it_sends_entry() -> None:
    node = leader()
    node.log.has_failed = True
    node.propose()
    assert node.driver.is_stopped
    assert node.wire.sent == []


def test_disk_failure_while_recording_membership_change_stops_node() -> None:
    node = FakeNode()
    node.elect()
    outcome: list[Exception | None] = []
    node.driver.change([Change(ADD_LEARNER, "n2", "host:1")], outcome.append)
    [(_, _, token)] = node.log.appended
    node.log.has_failed = True
    node.driver.durable(token)
    assert outcome == [None]
    assert node.driver.is_stopped


# -- what a node refuses -----------------------------------------------------------------------------------------------


def test_stopped_node_ignores_messages_ticks_and_snapshots() -> None:
    node = follower()
    node.hear(append(entry(1)))
    node.driver.stop()
    forget(node)
    node.driver.tick()
    node.driver.peer_lost("n2")
    node.driver.snapshot_sent("n2", True)
    node.driver.snapshot_received("n2", InstallSnapshot(1, 9, 1, THREE))
    node.driver.replay_some(lambda: False)
    node.hear(append(entry(2)))
    node.report_all()
    with pytest.raises(Stopped):
        node.driver.transfer("n2")
    assert node.told == []


def test_install_snapshot_sent_as_plain_raft_message_is_ignored() -> None:
    node = follower()
    node.hear(InstallSnapshot(1, 9, 1, THREE))
    assert node.told == []


def test_follower_accepts_no_entries_while_apply_backlog_is_over_limit() -> None:
    node = follower()
    node.driver.raft.settings = node.driver.raft.settings._replace(uncommitted_bytes_max=10)
    assert node.driver.hold()
    node.hear(append(entry(1, payload=b"x" * 11)))
    node.hear(append(entry(2)), Heartbeat(1, 1, 0))
    assert node.driver.last_index == 2, "an uncommitted entry may need a later one to commit"
    node.hear(append(entry(3)), Heartbeat(1, 2, 0))
    assert (node.driver.last_index, node.driver.commit_index) == (2, 2)
    node.driver.restored()
    node.hear(append(entry(3)))
    assert node.driver.last_index == 3


# -- snapshots ---------------------------------------------------------------------------------------------------------


def received(index: int, term: int = 1) -> InstallSnapshot:
    return InstallSnapshot(1, index, term, THREE)


LARGE = bytes(replication.node.LARGE_BYTES)


def follower_of_large_entries() -> FakeNode:
    """Return a follower that has acknowledged one."""
    node = follower()
    node.hear(append(entry(1, payload=LARGE)))
    node.report_all()
    node.soon.pop()()
    return node


def test_a_follower_acknowledges_before_it_applies_large_entries() -> None:
    node = follower_of_large_entries()
    forget(node)
    node.hear(append(entry(2, payload=LARGE), commit_index=1))
    node.report_all()
    assert node.told == ["persisting", "append 3", "durable", "promising", "send n2 AppendReply", "promised"]
    [apply] = node.soon
    apply()
    assert node.applied_indexes == [1]
    node.hear(Heartbeat(1, 2, 0))
    assert node.applied_indexes == [1, 2], "nothing is on its way to the disk"


def test_follower_waits_at_most_two_ticks_for_slow_disk_before_applying_large_entries() -> None:
    node = follower_of_large_entries()
    node.hear(append(entry(2, payload=LARGE), commit_index=1))
    node.driver.tick()
    node.hear(append(entry(3, payload=LARGE), commit_index=1))
    assert node.applied_indexes == []
    node.driver.tick()
    assert node.applied_indexes == [1]
    node.report_all()
    assert node.applied_indexes == [1]


def test_follower_applies_small_entries_as_soon_as_committed() -> None:
    node = follower()
    node.hear(append(entry(1)))
    node.hear(append(entry(2), commit_index=1))
    assert node.applied_indexes == [1]
    assert node.soon == []


def test_a_leader_applies_large_entries_as_they_are_committed() -> None:
    node = leader()
    node.propose(LARGE)
    node.report_all()
    node.hear(AppendReply(1, True, 2, 0, 0, 0))
    assert node.applied_indexes == [2]


def test_stopped_node_does_not_apply_deferred_large_entries() -> None:
    node = follower_of_large_entries()
    node.hear(append(entry(2, payload=LARGE), commit_index=1))
    node.report_all()
    node.driver.stop()
    node.soon.pop()()
    assert node.applied_indexes == []


def test_received_snapshot_resets_log_and_then_restores_state_machine() -> None:
    node = follower()
    node.driver.snapshot_received("n2", received(50))
    assert node.told == [
        "persisting",
        "restart behind 50 of term 1",
        "append 2",
        "restoring",
        "restore 50",
    ]
    node.report_all()
    assert node.wire.sent == [("n2", AppendReply(1, True, 50, 0, 0, 0))]
    node.driver.restored()
    assert node.told[-2:] == ["restored", "members n1 n2 n3"]
    node.hear(append(entry(51), commit_index=51))
    assert node.applied_indexes == [51]


def test_second_received_snapshot_is_loaded_only_after_first_has_finished_loading() -> None:
    node = follower()
    node.driver.snapshot_received("n2", received(50))
    node.report_all()
    node.driver.snapshot_received("n2", received(70))
    assert node.told.count("restore 70") == 0
    node.driver.restored()
    assert node.told[-1] == "restore 70"
    restoring = [node.driver.is_restoring]
    node.driver.restored()
    restoring.append(node.driver.is_restoring)
    assert restoring == [True, False]
    assert node.told.count("members n1 n2 n3") == 1


def test_snapshot_restore_finishing_after_node_stop_has_no_effect() -> None:
    node = follower()
    node.driver.snapshot_received("n2", received(50))
    node.driver.stop()
    forget(node)
    node.driver.restored()
    assert node.told == []


def test_received_snapshot_cancels_pending_log_replay() -> None:
    node = FakeNode(voters=3, stored=5, term=1, committed=2)
    node.driver.start()
    node.hear(Heartbeat(1, 2, 0))
    node.driver.snapshot_received("n2", received(50))
    node.driver.restored()
    assert node.driver.is_replayed
    assert node.log.reads == 0
    assert node.applied_indexes == []
