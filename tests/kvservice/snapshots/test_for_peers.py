"""When a new member gets a snapshot instead of entries, and when a new one is taken for it."""

from types import SimpleNamespace

import pytest

from kvservice.snapshots.for_peers import SnapshotsForPeers
from kvservice.snapshots.taking import REPLAY_BYTES_PER_SECOND


class Leader:
    def __init__(self):
        self.seconds = 0.0
        self.machine = SimpleNamespace(index=0, memory=SimpleNamespace(used_bytes=0))
        self.snapshots = SimpleNamespace(
            last_index=0, last_ok=True, keeps_one=False, is_wanted_by_peer=False, in_progress=False
        )
        self.for_peers = SnapshotsForPeers(self.snapshots, self.machine, lambda: self.seconds)
        self.offer = self.for_peers.offer

    def write(self, count, seconds_each):
        for _ in range(count):
            self.machine.index += 1
            self.seconds += seconds_each
            self.for_peers.measure()

    def finish_snapshot(self, index):
        self.snapshots.last_index, self.snapshots.in_progress = index, False
        self.for_peers.measure()


def test_empty_peer_gets_quick_writes_as_entries_unless_a_snapshot_exists():
    leader = Leader()
    leader.write(100, 0.001)
    assert leader.offer(1) == 0
    leader.finish_snapshot(80)
    assert leader.offer(1) == 80
    assert not leader.snapshots.is_wanted_by_peer


def test_empty_peer_waits_for_one_snapshot_after_slow_writes_even_if_they_go_on():
    leader = Leader()
    leader.write(3, 1)
    assert leader.offer(1) is None
    assert leader.snapshots.is_wanted_by_peer
    leader.snapshots.in_progress = True
    leader.write(30, 1)
    assert leader.offer(1) is None
    assert not leader.snapshots.is_wanted_by_peer
    leader.finish_snapshot(3)
    assert leader.offer(1) == 3


def test_no_snapshot_is_taken_that_costs_more_than_the_writes():
    leader = Leader()
    leader.machine.memory.used_bytes = 60 * REPLAY_BYTES_PER_SECOND
    leader.write(50, 1)
    assert leader.offer(1) == 0
    leader.write(20, 1)
    assert leader.offer(1) is None


def test_learner_with_data_gets_a_snapshot_only_if_it_has_missed_slow_writes():
    leader = Leader()
    leader.write(20, 1)
    leader.finish_snapshot(20)
    assert (leader.offer(10), leader.offer(19)) == (20, 0)


@pytest.mark.parametrize(("field", "value", "expected"), [("last_ok", False, 0), ("keeps_one", True, 5)])
def test_peer_does_not_wait_for_a_snapshot_that_cannot_be_written(field, value, expected):
    leader = Leader()
    leader.write(5, 1)
    leader.finish_snapshot(5)
    leader.write(20, 1)
    setattr(leader.snapshots, field, value)
    assert leader.offer(1) == expected
    assert not leader.snapshots.is_wanted_by_peer
