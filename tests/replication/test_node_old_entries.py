"""Old log entries: replayed at startup, read from disk for peers, retained for lagging peers, and purged."""

from __future__ import annotations

import pytest

from persistence.errors import Damaged
from replication.core.membership import Configuration, encode
from replication.core.messages import (
    AppendEntries,
    AppendReply,
    EntryKind,
    Fetch,
    InstallSnapshot,
    VoteReply,
)
from replication.retention import STUCK_TICKS
from tests.replication.fake_node import THREE, FakeNode, HeldReader, append, entry, forget

ROOM_BYTES = 1 << 30

# -- entries of earlier runs -------------------------------------------------------------------------------------------


def test_entries_known_to_be_committed_are_replayed_at_startup_without_leader() -> None:
    node = FakeNode(voters=3, stored=5, term=1, committed=3)
    node.driver.start()
    assert (node.driver.is_replayed, node.driver.replay_remaining) == (False, 3)
    node.driver.replay_some(lambda: False)
    assert node.applied_indexes == [1, 2, 3]
    assert (node.driver.is_replayed, node.driver.replay_remaining) == (True, 0)


def test_entries_from_before_restart_are_read_from_disk_when_leader_commits_them() -> None:
    node = FakeNode(voters=3, stored=5, term=1, committed=3)
    node.driver.start()
    node.driver.replay_some(lambda: False)
    node.hear(append(entry(6), commit_index=4))
    assert node.applied_indexes == [1, 2, 3, 4]
    node.hear(AppendEntries(1, 6, 1, 6, [], 0))
    assert node.applied_indexes == [1, 2, 3, 4, 5, 6]
    node.hear(append(entry(7), commit_index=7))
    assert node.applied_indexes == [1, 2, 3, 4, 5, 6, 7]
    assert node.log.reads == 3


def test_newly_committed_entries_wait_until_startup_replay_finishes() -> None:
    node = FakeNode(voters=3, stored=5, term=1, committed=3)
    node.driver.start()
    node.driver.replay_some(lambda: True)
    node.hear(append(entry(6), commit_index=6))
    assert node.applied_indexes == [1]
    node.driver.replay_some(lambda: False)
    node.driver.replay_some(lambda: False)
    assert node.applied_indexes == [1, 2, 3, 4, 5, 6]


def test_replayed_membership_change_takes_effect_at_its_log_index() -> None:
    node = FakeNode(voters=3, stored=3, term=1, committed=3)
    two = Configuration(("n1", "n2"))
    node.log.stored[1] = entry(2, kind=EntryKind.CONFIGURATION, payload=encode(two))
    node.driver.start()
    node.driver.replay_some(lambda: False)
    assert [line for line in node.told if "members" in line or "apply " in line] == [
        "members n1 n2 n3",
        "apply 1",
        "apply 2",
        "members n1 n2",
        "apply 3",
    ]
    assert node.driver.configuration == two


def test_commit_index_is_persisted_when_membership_change_from_before_restart_commits() -> None:
    node = FakeNode(voters=3, stored=5, term=1, committed=3)
    node.log.stored[3] = entry(4, kind=EntryKind.CONFIGURATION, payload=encode(Configuration(("n1",))))
    node.driver.start()
    node.driver.replay_some(lambda: False)
    assert node.log.marks == []
    node.hear(AppendEntries(1, 5, 1, 4, [], 0))
    assert node.applied_indexes == [1, 2, 3, 4]
    assert node.log.marks == [4], "nobody else could tell this node: it is the only member left"


def test_node_campaigns_when_log_replay_makes_it_sole_voter() -> None:
    node = FakeNode(voters=2, stored=3, term=1, committed=2)
    node.log.stored[1] = entry(2, kind=EntryKind.CONFIGURATION, payload=encode(Configuration(("n1",))))
    node.driver.start()
    node.report_all()
    led = [node.driver.is_leader]
    node.driver.replay_some(lambda: False)
    node.report_all()
    led.append(node.driver.is_leader)
    assert led == [False, True]
    node.driver.replay_some(lambda: False)
    node.report_all()
    assert node.applied_indexes == [1, 2, 3, 4]


def test_corrupt_entry_during_startup_replay_stops_node() -> None:
    node = FakeNode(voters=3, stored=3, term=1, committed=3)
    node.log.is_unreadable = True
    node.driver.start()
    with pytest.raises(Damaged):
        node.driver.replay_some(lambda: False)
    assert node.driver.is_stopped


def test_corrupt_entry_committed_after_restart_stops_node_and_reports_error() -> None:
    node = FakeNode(voters=3, stored=3, term=1, committed=1)
    node.driver.start()
    node.driver.replay_some(lambda: False)
    node.log.is_unreadable = True
    node.hear(append(entry(4), commit_index=4))
    assert node.driver.is_stopped
    [failure] = node.failures
    assert isinstance(failure, Damaged)


def reading_the_rest() -> tuple[FakeNode, HeldReader]:
    """Return a follower that waits for entries 2 and 3 of an earlier run, which its leader has committed."""
    reader = HeldReader()
    node = FakeNode(voters=3, stored=3, term=1, committed=1, reader=reader)
    node.driver.start()
    node.driver.replay_some(lambda: False)
    node.hear(append(entry(4), commit_index=3))
    return node, reader


def test_committed_entries_are_read_from_disk_once_despite_further_appends() -> None:
    node, reader = reading_the_rest()
    node.hear(AppendEntries(1, 4, 1, 4, [], 0))
    [(from_index, to_index, done)] = reader.asked
    assert (from_index, to_index) == (2, 3)
    done(node.log.stored[1:3])
    assert node.applied_indexes == [1, 2, 3, 4]


def test_entries_read_from_disk_are_ignored_if_node_stopped_or_installed_snapshot_meanwhile() -> None:
    node, reader = reading_the_rest()
    node.driver.stop()
    reader.asked[0][2](Damaged("wal", 0, "flipped"))
    assert node.failures == []
    node, reader = reading_the_rest()
    node.report_all()
    node.driver.snapshot_received("n2", InstallSnapshot(1, 50, 1, THREE))
    reader.asked[0][2](node.log.stored[1:3])
    node.driver.restored()
    assert node.applied_indexes == [1]


# -- old entries for a peer --------------------------------------------------------------------------------------------


def leader_with_old_entries() -> FakeNode:
    """Return the leader of term 2 whose first five entries are on disk only."""
    node = FakeNode(voters=3, stored=5, applied=5, term=1)
    log = node.driver.raft.log
    log.base_index, log.base_term = 0, 0
    log.run_starts, log.run_terms = [0, 1], [0, 1]
    node.driver.start()
    node.driver.raft.campaign()
    node.driver.tick()
    node.hear(VoteReply(2, True, True))
    node.report_all()
    node.hear(VoteReply(2, True, False))
    node.report_all()
    assert node.driver.is_leader
    forget(node)
    return node


def test_leader_reads_old_entries_from_disk_for_lagging_peer() -> None:
    node = leader_with_old_entries()
    node.hear(AppendReply(2, False, 5, 0, 0, 0))
    sent = [message for peer, message in node.wire.sent if isinstance(message, AppendEntries)]
    assert [[found.index for found in message.entries] for message in sent] == [[1, 2, 3, 4, 5]]


def test_leader_reports_unreadable_entries_and_sends_snapshot_instead() -> None:
    node = leader_with_old_entries()
    node.log.is_unreadable = True
    node.hear(AppendReply(2, False, 5, 0, 0, 0))
    assert "send n2 snapshot 0" in node.told
    assert len(node.damage) == 1


def test_failed_read_of_purged_entries_is_not_reported_as_corruption() -> None:
    node = leader_with_old_entries()
    node.driver.purge(5, 0)
    node.log.is_unreadable = True
    node.driver._fetched(2, Fetch("n2", 1, 5), Damaged("wal", 0, "gone"))
    assert node.damage == []


def test_leader_ignores_result_of_log_read_that_it_started_in_earlier_term() -> None:
    node = leader_with_old_entries()
    forget(node)
    node.driver._fetched(1, Fetch("n2", 1, 5), Damaged("wal", 0, "flipped"))
    assert node.told == []
    assert node.damage == []


# -- purging -----------------------------------------------------------------------------------------------------------


def test_log_purge_keeps_entries_for_slightly_lagging_peer() -> None:
    node = leader_with_old_entries()
    node.hear(AppendReply(2, True, 6, 0, 0, 0))
    node.hear(AppendReply(2, True, 2, 0, 0, 0), sender="n3")
    node.driver.purge(6, ROOM_BYTES)
    assert node.told[-1] == "purge before 3"
    node.driver.purge(3, ROOM_BYTES)
    assert node.told.count("purge before 3") == 1, "what is gone is not purged again"


def test_log_purge_keeps_no_entries_for_peer_that_is_down_and_far_behind() -> None:
    node = leader_with_old_entries()
    node.driver._retention.kept_bytes = 2
    node.driver.purge(6, ROOM_BYTES)
    assert node.told[-1] == "purge before 6"
    assert node.driver.raft.log.base_index == 5


def leader_with_a_peer_at(index: int) -> FakeNode:
    """Return a leader that keeps no log for a peer that is down."""
    node = leader_with_old_entries()
    node.driver._retention.kept_bytes = 0
    node.hear(AppendReply(2, True, 6, 0, 0, 0))
    node.hear(AppendReply(2, True, index, 0, 0, 0), sender="n3")
    return node


def base_after_purge(node: FakeNode, before_index: int = 6, room_bytes: int = ROOM_BYTES) -> int:
    node.driver.purge(before_index, room_bytes)
    return node.driver.base_index


def test_log_purge_keeps_entries_for_responsive_peer_while_disk_has_room() -> None:
    node = leader_with_a_peer_at(2)
    assert base_after_purge(node, room_bytes=node.log.bytes_from(3)) == 2
    assert base_after_purge(node, room_bytes=node.log.bytes_from(3) - 1) == 5


def test_log_purge_keeps_entries_for_peer_until_it_stops_making_progress() -> None:
    node = leader_with_a_peer_at(2)
    assert base_after_purge(node) == 2
    node.driver._ticks += STUCK_TICKS
    node.hear(AppendReply(2, True, 3, 0, 0, 0), sender="n3")
    assert base_after_purge(node) == 3
    node.driver._ticks += STUCK_TICKS
    assert base_after_purge(node) == 5


def test_log_purge_keeps_entries_during_snapshot_transfer_unless_it_failed() -> None:
    node = leader_with_a_peer_at(1)
    progress = node.driver.raft.progress["n3"]
    progress.become_snapshot(1)
    for _ in range(2):
        assert base_after_purge(node, 4) == 1
        node.driver._ticks += STUCK_TICKS
    node.driver.snapshot_sent("n3", ok=False)
    progress.become_snapshot(1)
    assert base_after_purge(node) == 3
    node.driver.snapshot_sent("n3", ok=True)
    assert progress.next == 4, "the peer is probed within the log, and is not sent another snapshot"
