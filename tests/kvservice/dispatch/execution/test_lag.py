"""How far a node is from serving, and what follows from that."""

from itertools import product
from types import SimpleNamespace

import pytest

from kvservice.dispatch.execution.lag import (
    MISSED_ENTRIES,
    NO_LAG,
    NOT_READY_MS,
    SLOW_WRITES_MS,
    LagReport,
    NodesWithIndexes,
)
from tests.kvservice.fake_node import FakeNode

STEP_MS = 100


class LaggingNode:
    """A follower that has caught up once, and whose Raft state a test sets."""

    def __init__(self, committed=0, **settings):
        self.fake = FakeNode(**settings)
        self.replica, self.node, self.lag = self.fake.replica, self.fake.driver, self.fake.replica.lag
        self.node.leader_id, self.node.is_leader = "n2", False
        self.committed = self.node.lag_entries = committed
        self.now_ms = 0
        self.lag.measure()

    def run(self, length_ms, *, commits=0, applies=0, pieces=0):
        """Let time pass, with so much happening in each step."""
        node = self.node
        for _ in range(length_ms // STEP_MS):
            self.committed += commits
            node.piece_offset += pieces
            node.applied_index = min(node.applied_index + applies, self.committed)
            node.lag_entries = None if node.leader_id is None else self.committed - node.applied_index
            self.measure()
            self.now_ms += STEP_MS
            self.fake.now_s = self.now_ms / 1000
        return self.lag

    def measure(self):
        self.lag.measure()

    def install_snapshot(self):
        self.node.applied_index = self.committed
        self.replica.runner.restore(SimpleNamespace(last_index=self.committed))


@pytest.mark.parametrize(("behind_ms", "is_far_behind"), [(1000, False), (4000, False), (8000, True)])
@pytest.mark.parametrize("rate", [1, 100])
def test_lag_is_age_of_oldest_unapplied_entry_whatever_their_number(behind_ms, is_far_behind, rate):
    follower = LaggingNode()
    follower.run(behind_ms, commits=rate)
    lag = follower.run(30_000, commits=rate, applies=rate)
    assert (lag.lag_ms, lag.is_far_behind(), lag.answers_soon()) == (behind_ms - STEP_MS, is_far_behind, False)
    follower.run(STEP_MS, applies=10**6)
    assert (lag.report(), lag.is_far_behind(), lag.answers_soon()) == (NO_LAG, False, True)


def test_first_write_after_an_idle_time_is_no_lag():
    follower = LaggingNode()
    follower.run(60_000)
    assert follower.run(STEP_MS, commits=1).lag_ms == 0


@pytest.mark.parametrize("cause", ["start", "partition", "arriving snapshot", "installed snapshot"])
def test_node_that_has_missed_entries_is_far_behind_until_it_has_applied_them(cause):
    follower = LaggingNode(committed=5 * (cause == "start"))
    if cause == "installed snapshot":
        follower.install_snapshot()
    follower.lag.note_snapshot_bytes(cause == "arriving snapshot")
    follower.committed += MISSED_ENTRIES + 1 if cause == "partition" else 5
    lag = follower.run(500, commits=1)
    assert (lag.is_far_behind(), lag.report().lag_ms) == (True, NOT_READY_MS)
    assert not follower.run(STEP_MS, commits=3, applies=follower.committed).is_far_behind()


@pytest.mark.parametrize("cause", ["runs", "arrives", "blocks the process"])
def test_one_long_entry_is_no_backlog_but_a_queue_of_them_is(cause):
    follower, backlogs = LaggingNode(), []
    follower.replica.runner.long_entries.is_running = cause == "runs"
    follower.run(STEP_MS, commits=10)
    for _ in range(3):
        if cause == "blocks the process":
            follower.now_ms += 20_000
        follower.run(STEP_MS if cause == "blocks the process" else 20_000, pieces=cause == "arrives")
        backlogs.append(follower.run(STEP_MS, applies=1).backlog_ms)
    assert backlogs[0] < SLOW_WRITES_MS <= backlogs[-1]


@pytest.mark.parametrize("is_inherited", [True, False])
def test_leader_is_far_behind_only_with_the_entries_of_earlier_leaders(is_inherited):
    member = LaggingNode()
    member.run(10_000, commits=1)
    member.node.is_leader, member.node.has_inherited_entries = True, is_inherited
    assert member.lag.is_far_behind() == is_inherited


def test_lag_of_a_day_takes_little_memory():
    follower = LaggingNode()
    for second in range(0, 86_400, 10):
        follower.now_ms = 1000 * second
        follower.run(STEP_MS, commits=1)
    assert len(follower.lag._samples) < 1000


@pytest.mark.parametrize("cause", ["start", "snapshot", "repair"])
def test_node_that_has_loaded_its_keys_is_not_ready_until_it_has_its_indexes(cause):
    follower = LaggingNode()
    lag = follower.lag
    if cause != "start":
        assert not lag.judge_indexes(lambda: NodesWithIndexes.SOME)
    if cause == "snapshot":
        follower.install_snapshot()
    elif cause == "repair":
        follower.node.is_restoring = True
        lag.report()
        follower.node.is_restoring = False
    lag.lacks_indexes = lambda: True
    assert lag.judge_indexes(lambda: NodesWithIndexes.SOME)
    assert not lag.judge_indexes(lambda: NodesWithIndexes.NONE), "no other node has them either"
    assert lag.report() == LagReport(lacks_indexes=True)


def test_node_with_a_new_index_stays_ready_until_a_majority_has_had_it_for_seconds():
    follower = LaggingNode()
    follower.lag.report()
    follower.lag.lacks_indexes = lambda: True
    for others in (NodesWithIndexes.SOME, NodesWithIndexes.SOME, NodesWithIndexes.MAJORITY):
        assert not follower.run(10_000).judge_indexes(lambda others=others: others)
    assert follower.run(NOT_READY_MS).judge_indexes(lambda: NodesWithIndexes.MAJORITY)


def test_some_voter_is_never_behind_another():
    reports = [LagReport(ms, lacks_indexes=lacks) for ms in (0, 200, 400, 600, 9000) for lacks in (False, True)]
    for voters in product(reports, repeat=3):
        assert not all(any(map(report.is_behind, voters)) for report in voters)
