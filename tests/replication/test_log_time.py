"""Log timestamps follow the wall clock, never decrease, and never stop advancing."""

from __future__ import annotations

import random

import pytest

from replication.core.messages import EntryKind
from replication.log_time import AHEAD_MS, DOUBT_MS, LogTime
from tests.harness.cluster import Cluster, Member

HOUR_MS = 3_600_000
START_MS = 1_700_000_000_000


class Clocks:
    """A wall clock that a test sets, a steady one that it does not, and the log that is stamped by them."""

    def __init__(self, last_ms: int = 0) -> None:
        self.steady_ms = 5_000
        self.error_ms = 0
        self.restart(last_ms)

    def restart(self, last_ms: int) -> None:
        self.time = LogTime(lambda: START_MS + self.steady_ms + self.error_ms, lambda: self.steady_ms, last_ms)

    @property
    def right_ms(self) -> int:
        """What the wall clock would say if nobody had set it."""
        return START_MS + self.steady_ms

    def stamp(self) -> int:
        """Append an entry; return its stamp."""
        stamp_ms = self.time.now_ms()
        self.time.seen(stamp_ms)
        return stamp_ms

    def write_for(self, duration_ms: int, every_ms: int = 10) -> int:
        """Append entries for some time; return the last stamp."""
        for _ in range(duration_ms // every_ms):
            self.steady_ms += every_ms
            self.stamp()
        return self.time.last_ms


def test_timestamps_of_log_entries_follow_wall_clock() -> None:
    clocks = Clocks()
    assert clocks.stamp() == clocks.right_ms
    assert clocks.write_for(5_000) == clocks.right_ms
    clocks.error_ms = AHEAD_MS
    assert clocks.stamp() == clocks.right_ms + AHEAD_MS, "a small step is taken at once"


def test_timestamps_of_log_entries_ignore_brief_forward_jump_of_wall_clock() -> None:
    clocks = Clocks()
    clocks.write_for(1_000)
    clocks.error_ms = HOUR_MS
    assert clocks.write_for(DOUBT_MS - 1_000) == clocks.right_ms
    clocks.error_ms = 0
    assert clocks.write_for(2_000) == clocks.right_ms


def test_timestamps_of_log_entries_follow_lasting_forward_jump_of_wall_clock() -> None:
    clocks = Clocks()
    clocks.write_for(1_000)
    clocks.error_ms = HOUR_MS
    assert clocks.write_for(DOUBT_MS + 100) == clocks.right_ms + HOUR_MS


@pytest.mark.parametrize("every_ms", [1, 7, 1_000])
def test_timestamps_of_log_entries_that_are_ahead_of_wall_clock_slow_down_until_it_catches_up(every_ms: int) -> None:
    clocks = Clocks(last_ms=START_MS + 5_000 + 60_000)
    first_ms = clocks.stamp()
    assert clocks.write_for(2_100, every_ms) - first_ms == pytest.approx(0.99 * (clocks.steady_ms - 5_000), abs=2)
    while clocks.time.now_ms() != clocks.right_ms:
        clocks.write_for(60_000, 60_000)
        assert clocks.steady_ms < 110 * 60_000, "a minute takes a hundred"
    assert clocks.steady_ms > 95 * 60_000


def test_timestamps_of_log_entries_keep_advancing_after_clock_is_set_back_and_after_restart() -> None:
    clocks = Clocks()
    last_ms = clocks.write_for(1_000)
    clocks.error_ms = -HOUR_MS
    assert clocks.write_for(10_000) - last_ms == pytest.approx(9_900, abs=2)
    last_ms = clocks.time.last_ms
    clocks.restart(last_ms)
    assert clocks.write_for(10_000) - last_ms == pytest.approx(9_900, abs=2)


def test_reading_the_time_while_clock_is_wrong_does_not_affect_timestamps_of_later_log_entries() -> None:
    """A follower reads the time for each message, and its own clock must not move the log time."""
    clocks = Clocks()
    clocks.write_for(1_000)
    clocks.error_ms = HOUR_MS
    for _ in range(3 * DOUBT_MS // 100):
        clocks.steady_ms += 100
        clocks.time.now_ms()
    clocks.error_ms = 0
    clocks.time.seen(clocks.right_ms)
    assert clocks.time.now_ms() == clocks.right_ms


@pytest.mark.parametrize("seed", range(20))
def test_timestamps_of_log_entries_keep_advancing_under_random_clock_jumps(seed: int) -> None:
    rng = random.Random(seed)
    clocks = Clocks()
    last_ms = clocks.stamp()
    for _ in range(2_000):
        if rng.random() < 0.05:
            clocks.error_ms = rng.choice((0, rng.randrange(-HOUR_MS, HOUR_MS), rng.randrange(-500, 500)))
        passed_ms = rng.choice((0, 1, 3, 40, 700, 20_000))
        clocks.steady_ms += passed_ms
        stamp_ms = clocks.stamp()
        assert stamp_ms - last_ms >= passed_ms * 99 // 100 - 2
        last_ms = stamp_ms


def stamps(cluster: Cluster, leader: Member, ticks: int) -> list[int]:
    """Write at each tick; return the stamps."""
    written: list[int] = []
    for number in range(ticks):
        cluster.tick()
        leader.node.propose(EntryKind.COMMANDS, b"k=%d" % number, None)
        written.append(leader.node.log_time.last_ms)
    return written


def test_timestamps_of_log_entries_keep_advancing_after_clocks_that_were_ahead_are_corrected() -> None:
    cluster = Cluster()
    bad = cluster["n1"]
    bad.clock_error_ms = cluster["n3"].clock_error_ms = HOUR_MS
    cluster.elect("n1")
    cluster.tick(DOUBT_MS // 10 + 10)
    before = stamps(cluster, bad, 20)
    assert before[-1] > cluster.now_ms + HOUR_MS - 100
    bad.clock_error_ms = cluster["n3"].clock_error_ms = 0
    bad.node.transfer("n2")
    cluster.until(lambda: cluster["n2"].node.is_leader)
    after = stamps(cluster, cluster["n2"], 200)
    assert after[-1] - after[0] == pytest.approx(1_990 * 0.99, abs=20)
    assert 0 <= after[0] - before[-1] < 1_000
    last_ms = after[-1]
    for name in cluster.members:
        cluster.kill(name)
    for name in cluster.members:
        cluster.restart(name)
    cluster.isolate("n1")
    leader = cluster.await_leader()
    again = stamps(cluster, leader, 200)
    assert again[0] >= last_ms
    assert again[-1] - again[0] == pytest.approx(1_990 * 0.99, abs=20)
