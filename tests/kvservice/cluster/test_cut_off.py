"""When a node sends its clients away: without a leader, or while its log is behind the leader's."""

from types import SimpleNamespace

import pytest

from kvservice.cluster.cut_off import CutOffDetector
from tests.kvservice.dispatch.execution.test_lag import STEP_MS, LaggingNode


class Follower(LaggingNode):
    """A node that notes when it sends its clients away."""

    def __init__(self, **settings):
        super().__init__(**settings)
        self.is_leader_stalled = False
        self.sent_away_ms = []
        self.detector = CutOffDetector(
            self.replica.config, self.replica.status, self.replica.lag, lambda: self.is_leader_stalled
        )
        self.replica.status.on_cut_off.append(lambda: self.sent_away_ms.append(self.now_ms))

    def measure(self):
        super().measure()
        self.detector.passed(self.node, STEP_MS // 10)

    def run(self, length_ms, **in_each_step):
        """Return whether the node is cut off after that time."""
        super().run(length_ms, **in_each_step)
        return self.replica.status.is_cut_off


@pytest.mark.parametrize(
    ("settings", "expected_ms"),
    [
        ({}, 5000),
        ({"cut_off_after_ms": 2000}, 2000),
        ({"leader_wait_ms": 30_000}, 30_000),
        ({"cut_off_after_ms": 0}, None),
    ],
)
def test_time_until_node_considers_itself_partitioned_follows_configured_timeouts(settings, expected_ms):
    follower = Follower(**settings)
    follower.node.leader_id = None
    follower.run(40_000)
    assert follower.sent_away_ms == ([*range(expected_ms, 40_000, 1000)] if expected_ms else [])


@pytest.mark.parametrize(("after_ms", "expected_ms"), [(5000, 5000), (2000, 5000), (20_000, 20_000), (0, None)])
def test_follower_that_does_not_apply_one_committed_entry_sends_its_clients_away(after_ms, expected_ms):
    follower = Follower(cut_off_after_ms=after_ms)
    follower.committed = 1
    follower.run(40_000)
    assert follower.sent_away_ms == ([*range(expected_ms, 40_000, 1000)] if expected_ms else [])


def test_follower_that_falls_behind_is_cut_off_until_it_has_caught_up():
    follower = Follower()
    assert follower.run(30_000, commits=10, applies=2)
    # It reaches one old commit index after the other.
    assert all(follower.run(STEP_MS, commits=1, applies=5) for _ in range(100))
    assert not follower.run(STEP_MS, applies=10_000)


def test_follower_with_a_steady_short_delay_keeps_its_clients():
    follower = Follower()
    follower.run(4000, commits=1)
    follower.run(60_000, commits=1, applies=1)
    assert follower.sent_away_ms == []


def test_change_of_leader_does_not_restart_the_time_of_a_follower_that_is_behind():
    follower = Follower()
    follower.run(3000, commits=1)
    follower.node.leader_id = None
    follower.run(STEP_MS)
    follower.node.leader_id, follower.committed = "n3", 50
    assert follower.run(2000, commits=1)


def test_follower_keeps_its_clients_while_one_large_entry_arrives_and_runs():
    follower = Follower()
    follower.run(60_000, commits=1, pieces=1)
    follower.replica.runner.long_entries.is_running = True
    follower.run(STEP_MS, applies=1)
    follower.run(60_000, commits=1)
    assert follower.sent_away_ms == []


def test_follower_is_cut_off_if_its_link_is_too_slow_for_a_backlog_of_large_entries():
    follower = Follower()
    follower.committed = 100
    for _ in range(6):
        follower.run(2000, pieces=1)
        follower.run(STEP_MS, applies=1)
    assert follower.sent_away_ms


def test_follower_that_is_behind_serves_reads_while_the_leader_cannot_commit():
    follower = Follower()
    assert follower.run(6000, commits=1)
    follower.is_leader_stalled = True
    assert not follower.run(STEP_MS)
    follower.is_leader_stalled = False
    assert follower.run(6000)


def test_long_entry_that_arrives_again_and_again_is_no_progress():
    follower = Follower()
    assert not follower.run(20_000, commits=1, pieces=1)
    follower.node.piece_offset = 0
    assert follower.run(5000, commits=1, pieces=1)
    assert follower.run(1000, commits=1, pieces=100), "also if it has grown meanwhile"


@pytest.mark.parametrize("gets_snapshot", [False, True])
def test_long_entry_that_was_lost_before_its_commit_is_no_progress_when_it_arrives_again(gets_snapshot):
    follower = Follower()
    assert not follower.run(20_000, pieces=1)
    follower.node.piece_offset = 0
    follower.run(1000, commits=1, pieces=1)
    if gets_snapshot:
        follower.install_snapshot()
    assert follower.run(6000, commits=1, pieces=1)


def test_long_entry_counts_as_arriving_although_an_earlier_one_was_longer():
    follower = Follower()
    follower.committed = 1
    assert not follower.run(30_000, pieces=1)
    assert not follower.run(1000, applies=1)
    follower.committed, follower.node.piece_offset = 2, 0
    assert not follower.run(20_000, pieces=1)


@pytest.mark.parametrize("idle_ms", [0, 100, 60_000])
def test_follower_that_advances_only_by_snapshots_sends_its_clients_away_until_it_applies_entries(idle_ms):
    follower = Follower()
    for _ in range(4):
        follower.run(2500, commits=1)
        follower.install_snapshot()
        assert not follower.run(idle_ms) or not idle_ms
    assert follower.sent_away_ms
    assert not follower.run(2000, commits=1, applies=10)


def test_follower_that_gets_one_snapshot_after_the_other_under_load_sends_its_clients_away():
    follower = Follower()
    for _ in range(8):
        follower.run(1000, commits=1)
        follower.install_snapshot()
    assert follower.sent_away_ms


def test_follower_remembers_its_delay_while_it_loads_the_next_snapshot():
    follower = Follower()
    for _ in range(8):
        follower.run(1000, commits=1)
        for listener in follower.replica.runner.on_restore:
            listener(SimpleNamespace(last_index=follower.committed))
        follower.measure()
        follower.install_snapshot()
    assert follower.sent_away_ms
