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
from tests.replication.node_bench import THREE, Bench, HeldReader, append, entry, forget

ROOM_BYTES = 1 << 30

# -- entries of earlier runs -------------------------------------------------------------------------------------------


def test_known_committed_entries_are_replayed_at_startup_without_leader() -> None:
    bench = Bench(voters=3, stored=5, term=1, committed=3)
    bench.node.start()
    assert (bench.node.is_replayed, bench.node.replay_remaining) == (False, 3)
    bench.node.replay_some(lambda: False)
    assert bench.applied_indexes == [1, 2, 3]
    assert (bench.node.is_replayed, bench.node.replay_remaining) == (True, 0)


def test_entries_from_before_restart_are_read_from_disk_when_leader_commits_them() -> None:
    bench = Bench(voters=3, stored=5, term=1, committed=3)
    bench.node.start()
    bench.node.replay_some(lambda: False)
    bench.hear(append(entry(6), commit_index=4))
    assert bench.applied_indexes == [1, 2, 3, 4]
    bench.hear(AppendEntries(1, 6, 1, 6, [], 0))
    assert bench.applied_indexes == [1, 2, 3, 4, 5, 6]
    bench.hear(append(entry(7), commit_index=7))
    assert bench.applied_indexes == [1, 2, 3, 4, 5, 6, 7]
    assert bench.log.reads == 3


def test_newly_committed_entries_wait_until_startup_replay_finishes() -> None:
    bench = Bench(voters=3, stored=5, term=1, committed=3)
    bench.node.start()
    bench.node.replay_some(lambda: True)
    bench.hear(append(entry(6), commit_index=6))
    assert bench.applied_indexes == [1]
    bench.node.replay_some(lambda: False)
    bench.node.replay_some(lambda: False)
    assert bench.applied_indexes == [1, 2, 3, 4, 5, 6]


def test_replayed_membership_change_takes_effect_at_its_log_index() -> None:
    bench = Bench(voters=3, stored=3, term=1, committed=3)
    two = Configuration(("n1", "n2"))
    bench.log.stored[1] = entry(2, kind=EntryKind.CONFIGURATION, payload=encode(two))
    bench.node.start()
    bench.node.replay_some(lambda: False)
    assert [line for line in bench.told if "members" in line or "apply " in line] == [
        "members n1 n2 n3",
        "apply 1",
        "apply 2",
        "members n1 n2",
        "apply 3",
    ]
    assert bench.node.configuration == two


def test_commit_index_is_persisted_when_membership_change_from_before_restart_commits() -> None:
    bench = Bench(voters=3, stored=5, term=1, committed=3)
    bench.log.stored[3] = entry(4, kind=EntryKind.CONFIGURATION, payload=encode(Configuration(("n1",))))
    bench.node.start()
    bench.node.replay_some(lambda: False)
    assert bench.log.marks == []
    bench.hear(AppendEntries(1, 5, 1, 4, [], 0))
    assert bench.applied_indexes == [1, 2, 3, 4]
    assert bench.log.marks == [4], "nobody else could tell this node: it is the only member left"


def test_node_campaigns_when_log_replay_makes_it_sole_voter() -> None:
    bench = Bench(voters=2, stored=3, term=1, committed=2)
    bench.log.stored[1] = entry(2, kind=EntryKind.CONFIGURATION, payload=encode(Configuration(("n1",))))
    bench.node.start()
    bench.report_all()
    led = [bench.node.is_leader]
    bench.node.replay_some(lambda: False)
    bench.report_all()
    led.append(bench.node.is_leader)
    assert led == [False, True]
    bench.node.replay_some(lambda: False)
    bench.report_all()
    assert bench.applied_indexes == [1, 2, 3, 4]


def test_corrupt_entry_during_startup_replay_stops_node() -> None:
    bench = Bench(voters=3, stored=3, term=1, committed=3)
    bench.log.is_unreadable = True
    bench.node.start()
    with pytest.raises(Damaged):
        bench.node.replay_some(lambda: False)
    assert bench.node.is_stopped


def test_corrupt_entry_committed_after_restart_stops_node_and_reports_error() -> None:
    bench = Bench(voters=3, stored=3, term=1, committed=1)
    bench.node.start()
    bench.node.replay_some(lambda: False)
    bench.log.is_unreadable = True
    bench.hear(append(entry(4), commit_index=4))
    assert bench.node.is_stopped
    [failure] = bench.failures
    assert isinstance(failure, Damaged)


def reading_the_rest() -> tuple[Bench, HeldReader]:
    """Return a follower that waits for entries 2 and 3 of an earlier run, which its leader has committed."""
    reader = HeldReader()
    bench = Bench(voters=3, stored=3, term=1, committed=1, reader=reader)
    bench.node.start()
    bench.node.replay_some(lambda: False)
    bench.hear(append(entry(4), commit_index=3))
    return bench, reader


def test_committed_entries_are_read_from_disk_once_despite_further_appends() -> None:
    bench, reader = reading_the_rest()
    bench.hear(AppendEntries(1, 4, 1, 4, [], 0))
    [(from_index, to_index, done)] = reader.asked
    assert (from_index, to_index) == (2, 3)
    done(bench.log.stored[1:3])
    assert bench.applied_indexes == [1, 2, 3, 4]


def test_log_read_result_is_dropped_after_node_stop_or_snapshot_install() -> None:
    bench, reader = reading_the_rest()
    bench.node.stop()
    reader.asked[0][2](Damaged("wal", 0, "flipped"))
    assert bench.failures == []
    bench, reader = reading_the_rest()
    bench.report_all()
    bench.node.snapshot_received("n2", InstallSnapshot(1, 50, 1, THREE))
    reader.asked[0][2](bench.log.stored[1:3])
    bench.node.restored()
    assert bench.applied_indexes == [1]


# -- old entries for a peer --------------------------------------------------------------------------------------------


def leader_with_old_entries() -> Bench:
    """Return the leader of term 2 whose first five entries are on disk only."""
    bench = Bench(voters=3, stored=5, applied=5, term=1)
    log = bench.node.raft.log
    log.base_index, log.base_term = 0, 0
    log.run_starts, log.run_terms = [0, 1], [0, 1]
    bench.node.start()
    bench.node.raft.campaign()
    bench.node.tick()
    bench.hear(VoteReply(2, True, True))
    bench.report_all()
    bench.hear(VoteReply(2, True, False))
    bench.report_all()
    assert bench.node.is_leader
    forget(bench)
    return bench


def test_leader_reads_old_entries_from_disk_for_lagging_peer() -> None:
    bench = leader_with_old_entries()
    bench.hear(AppendReply(2, False, 5, 0, 0, 0))
    sent = [message for peer, message in bench.wire.sent if isinstance(message, AppendEntries)]
    assert [[found.index for found in message.entries] for message in sent] == [[1, 2, 3, 4, 5]]


def test_leader_reports_unreadable_entries_and_sends_snapshot_instead() -> None:
    bench = leader_with_old_entries()
    bench.log.is_unreadable = True
    bench.hear(AppendReply(2, False, 5, 0, 0, 0))
    assert "send n2 snapshot 0" in bench.told
    assert len(bench.damage) == 1


def test_failed_read_of_purged_entries_is_not_reported_as_corruption() -> None:
    bench = leader_with_old_entries()
    bench.node.purge(5, 0)
    bench.log.is_unreadable = True
    bench.node._fetched(2, Fetch("n2", 1, 5), Damaged("wal", 0, "gone"))
    assert bench.damage == []


def test_log_read_started_in_earlier_term_is_dropped() -> None:
    bench = leader_with_old_entries()
    forget(bench)
    bench.node._fetched(1, Fetch("n2", 1, 5), Damaged("wal", 0, "flipped"))
    assert bench.told == []
    assert bench.damage == []


# -- purging -----------------------------------------------------------------------------------------------------------


def test_log_purge_keeps_entries_for_slightly_lagging_peer() -> None:
    bench = leader_with_old_entries()
    bench.hear(AppendReply(2, True, 6, 0, 0, 0))
    bench.hear(AppendReply(2, True, 2, 0, 0, 0), sender="n3")
    bench.node.purge(6, ROOM_BYTES)
    assert bench.told[-1] == "purge before 3"
    bench.node.purge(3, ROOM_BYTES)
    assert bench.told.count("purge before 3") == 1, "what is gone is not purged again"


def test_log_purge_keeps_no_entries_for_peer_that_is_down_and_far_behind() -> None:
    bench = leader_with_old_entries()
    bench.node._retention.kept_bytes = 2
    bench.node.purge(6, ROOM_BYTES)
    assert bench.told[-1] == "purge before 6"
    assert bench.node.raft.log.base_index == 5


def leader_with_a_peer_at(index: int) -> Bench:
    """Return a leader that keeps no log for a peer that is down."""
    bench = leader_with_old_entries()
    bench.node._retention.kept_bytes = 0
    bench.hear(AppendReply(2, True, 6, 0, 0, 0))
    bench.hear(AppendReply(2, True, index, 0, 0, 0), sender="n3")
    return bench


def base_after_purge(bench: Bench, before_index: int = 6, room_bytes: int = ROOM_BYTES) -> int:
    bench.node.purge(before_index, room_bytes)
    return bench.node.base_index


def test_log_purge_keeps_entries_for_responsive_peer_while_disk_has_room() -> None:
    bench = leader_with_a_peer_at(2)
    assert base_after_purge(bench, room_bytes=bench.log.bytes_from(3)) == 2
    assert base_after_purge(bench, room_bytes=bench.log.bytes_from(3) - 1) == 5


def test_log_purge_keeps_entries_for_peer_until_it_stops_making_progress() -> None:
    bench = leader_with_a_peer_at(2)
    assert base_after_purge(bench) == 2
    bench.node._ticks += STUCK_TICKS
    bench.hear(AppendReply(2, True, 3, 0, 0, 0), sender="n3")
    assert base_after_purge(bench) == 3
    bench.node._ticks += STUCK_TICKS
    assert base_after_purge(bench) == 5


def test_log_purge_keeps_entries_during_snapshot_transfer_unless_it_failed() -> None:
    bench = leader_with_a_peer_at(1)
    progress = bench.node.raft.progress["n3"]
    progress.become_snapshot(1)
    for _ in range(2):
        assert base_after_purge(bench, 4) == 1
        bench.node._ticks += STUCK_TICKS
    bench.node.snapshot_sent("n3", ok=False)
    progress.become_snapshot(1)
    assert base_after_purge(bench) == 3
    bench.node.snapshot_sent("n3", ok=True)
    assert progress.next == 4, "the peer is probed within the log, and is not sent another snapshot"
