"""When the leader slows writes, and to which rate."""

from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from kvservice.dispatch.execution.lag import LONG_ENTRY_BACKLOG_MS, NO_LAG, REPORT_MS, LagReport
from kvservice.dispatch.limits import flow_control
from kvservice.dispatch.limits.flow_control import FlowControl
from kvservice.protocol.reply import OK
from replication.core.membership import Configuration
from tests.kvservice.fake_node import FakeNode

ENTRY_SECONDS = 0.001


@pytest.fixture(autouse=True)
def log(monkeypatch):
    monkeypatch.setattr(flow_control, "log", Mock())
    return flow_control.log


class Leader:
    """A saturated leader, and followers with these shares of its speed. None is dead, and "old" reports no lag."""

    def __init__(self, *speeds, estimate_factor=1):
        self.speeds = {f"n{number}": speed for number, speed in enumerate(speeds, 2)}
        self.applied = dict.fromkeys(self.speeds, 0)
        self.fake = FakeNode()
        self.node, self.throttle = self.fake.driver, self.fake.replica.throttle
        self.node.configuration, self.node.raft = Configuration(("n1", *self.speeds)), SimpleNamespace(name="n1")
        self.control = FlowControl(
            self.fake.replica.config,
            self.fake.replica.machine,
            self.fake.replica.timers,
            self.fake.replica.throttle,
            self.fake.replica.lag,
            self.node,
        )
        self.control.applying_seconds = lambda: self.node.applied_index * ENTRY_SECONDS
        self.estimate = ENTRY_SECONDS * estimate_factor
        self.committed_s = []

    def run(self, seconds):
        """Return the rate of writes in that time, as a share of the leader's own speed."""
        first = self.node.applied_index
        for _ in range(10 * seconds):
            self.fake.now_s += 0.1
            count = min(100, round(self.throttle.rate / 10 / self.estimate)) if self.throttle.rate else 100
            self.throttle.admitted_seconds += count * self.estimate if self.throttle.rate else 0
            self.node.applied_index += count
            self.committed_s += [self.fake.now_s] * count
            self.control.note_work()
            self.control.update({name: self.report(name) for name, speed in self.speeds.items() if speed is not None})
        return (self.node.applied_index - first) * ENTRY_SECONDS / seconds

    def report(self, name):
        if self.speeds[name] == "old":
            return NO_LAG
        applied = self.applied[name] = min(self.node.applied_index, self.applied[name] + int(100 * self.speeds[name]))
        lag_ms = int(1000 * (self.fake.now_s - self.committed_s[applied])) if applied < self.node.applied_index else 0
        return LagReport(lag_ms, lag_ms, applied) if lag_ms >= REPORT_MS else NO_LAG

    def seconds_behind(self, name):
        return (self.node.applied_index - self.applied[name]) * ENTRY_SECONDS / self.speeds[name]


@pytest.mark.parametrize("speeds", [(1, 1), (1, 0.1), (1, None), ("old", 0.1), ("old", "old"), (1, 1, 0.1, 0.1)])
def test_writes_are_not_slowed_while_a_majority_reports_no_lag(speeds):
    leader = Leader(*speeds)
    assert (leader.run(20), leader.throttle.slowed_seconds) == (1, 0)


@pytest.mark.parametrize("speeds", [(0.4, 0.2), (0.8, 0.1), (0.1, None), (0.4, 0), (0.4, 1, 0.2, 0.1), (0.4,)])
@pytest.mark.parametrize("estimate_factor", [0.3, 1, 3])
def test_writes_slow_down_to_the_speed_of_the_majority_even_if_estimates_are_wrong(log, speeds, estimate_factor):
    leader = Leader(*speeds, estimate_factor=estimate_factor)
    leader.run(30)
    assert leader.run(30) == pytest.approx(speeds[0], rel=0.1)
    assert leader.seconds_behind("n2") < 2
    assert leader.throttle.slowed_for == "n2"
    assert log.warning.call_count == 1


def test_only_follower_catches_up_from_far_behind_while_writes_go_on():
    leader = Leader(None, 1)
    leader.run(20)
    leader.speeds = {"n2": 0.5, "n3": None}
    assert all(leader.run(1) > 0.1 for _ in range(100))
    assert leader.seconds_behind("n2") < 1


def test_followers_that_work_on_one_long_entry_and_then_catch_up_slow_nothing():
    leader = Leader(0, 0)
    leader.run(10)
    leader.speeds = {"n2": 3, "n3": 3}
    assert (leader.run(10), leader.throttle.slowed_seconds) == (1, 0)


def test_long_entry_before_a_backlog_does_not_make_the_followers_seem_to_stand_still():
    leader = Leader(0, 0)
    leader.run(10)
    leader.speeds = {"n2": 0.5, "n3": 0.5}
    assert all(leader.run(1) > 0.15 for _ in range(5))


def test_backlog_that_grows_while_lagging_followers_work_on_a_long_entry_slows_writes():
    leader = Leader(1, 1)
    for step in range(1, 20):
        leader.node.applied_index, leader.fake.now_s = 100 * step, step / 10
        leader.control.note_work()
        report = LagReport(REPORT_MS + 100 * step, LONG_ENTRY_BACKLOG_MS, min(100, 50 * step))
        leader.control.update(dict.fromkeys(leader.speeds, report))
    assert leader.throttle.rate


def test_long_entry_that_lagging_followers_begin_is_no_backlog_by_itself():
    leader = Leader(1, 1)
    leader.control.applying_seconds = lambda: 0 if leader.node.applied_index < 3 else 2
    for step in range(1, 20):
        # The leader applies the long entry 3 and the short entry 4 between two ticks.
        leader.node.applied_index, leader.fake.now_s = 2 if step == 1 else 4, step / 10
        leader.control.note_work()
        report = LagReport(REPORT_MS + 100 * step, LONG_ENTRY_BACKLOG_MS, min(2, step))
        leader.control.update(dict.fromkeys(leader.speeds, report))
        assert not leader.throttle.rate


def test_slowed_writes_go_on_if_the_followers_stop_applying():
    leader = Leader(0.4, 0.4)
    leader.run(5)
    leader.speeds = {"n2": 0, "n3": 0}
    assert all(leader.run(1) > 0.1 for _ in range(20))


def test_backlog_that_the_leader_has_too_slows_nothing():
    leader = Leader(1, 1)
    leader.fake.replica.lag.backlog_ms = 3000
    for index in range(100, 2000, 100):
        leader.node.applied_index, leader.fake.now_s = index, index / 1000
        leader.control.note_work()
        leader.control.update(dict.fromkeys(leader.speeds, LagReport(3100, 3100, index - 100)))
        assert not leader.throttle.rate


@pytest.mark.parametrize("cause", ["a follower has caught up", "another node leads"])
def test_writes_are_no_longer_slowed_once_the_cause_has_ended(cause):
    leader = Leader(0.4, 0.4)
    assert leader.run(5) < 0.6
    leader.node.is_leader = cause != "another node leads"
    leader.speeds["n3"] = 2 if leader.node.is_leader else 0.4
    leader.run(1)
    assert (leader.run(10), leader.throttle.slowed_for) == (1, "")


def test_followers_that_keep_up_for_a_moment_do_not_get_the_full_load_at_once():
    leader = Leader(0.2, 0.2)
    leader.run(30)
    leader.control.update(dict.fromkeys(leader.speeds, NO_LAG))
    assert leader.run(1) < 0.3
    assert leader.seconds_behind("n2") < 1


@pytest.mark.parametrize("speed", [3, None], ids=["followers keep up", "followers are silent"])
def test_rate_rises_gradually_before_the_slowing_ends(speed):
    leader = Leader(0.1, 0.1)
    leader.run(30)
    leader.speeds = dict.fromkeys(leader.speeds, speed)
    shares = [leader.run(1) for _ in range(10)]
    assert shares == sorted(shares)
    assert (shares[0] < 0.5, shares[-1], leader.throttle.rate) == (True, 1, 0)


def test_setting_turns_slowing_off_and_on_while_the_node_runs():
    leader = Leader(0.4, 0.4)
    leader.run(5)
    operator = leader.fake.peer()
    assert leader.fake.run(operator, "CONFIG SET flow-control no") == [OK]
    leader.run(1)
    assert (leader.run(3), leader.throttle.rate) == (1, 0)
    leader.fake.run(operator, "CONFIG SET flow-control yes")
    leader.run(2)
    assert leader.run(3) < 0.4
