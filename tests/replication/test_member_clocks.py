"""The log's time follows the clocks of a majority, and the monotonic clock while no majority agrees."""

from __future__ import annotations

import pytest

from replication.core.membership import Configuration
from replication.core.messages import EntryKind
from replication.log_time import DOUBT_MS, LogTime
from replication.member_clocks import VALID_MS
from tests.harness.cluster import Cluster

YEAR_MS = 365 * 86_400_000
START_MS = 1_700_000_000_000
DOWN_MS = 3_600_000
SILENT = "silent"


class Voter:
    """The first of some voters, whose clocks are off by ``errors_ms``. It starts DOWN_MS after its last entry."""

    def __init__(self, *errors_ms: int | str, last_ms: int = START_MS - DOWN_MS) -> None:
        self.errors_ms, self.steady_ms = [*errors_ms], 0
        self.time = LogTime(lambda: self.clock_ms(self.errors_ms[0]), lambda: self.steady_ms, last_ms, "n0")
        self.time.follow(Configuration(tuple(f"n{at}" for at in range(len(errors_ms)))))

    def clock_ms(self, error_ms) -> int:
        return START_MS + self.steady_ms + error_ms

    def error_after(self, duration_ms: int = 0) -> int:
        """Let the peers report once a second; return how far the log's time is off at the end."""
        for step_ms in (0, *[1000] * (duration_ms // 1000)):
            self.steady_ms += step_ms
            for at, error_ms in enumerate(self.errors_ms):
                if at and error_ms != SILENT:
                    self.time.heard(f"n{at}", self.clock_ms(error_ms))
            self.time.seen(self.time.now_ms())
        return self.time.last_ms - self.clock_ms(0)


@pytest.mark.parametrize(
    ("errors_ms", "log_error_ms", "off_ms"),
    [
        ((YEAR_MS, 0, 0), 0, YEAR_MS),
        ((-YEAR_MS, 0, 0), 0, -YEAR_MS),
        ((0, YEAR_MS, 0), 0, 0),
        ((YEAR_MS, YEAR_MS, 0, 0, 0), 0, YEAR_MS),
        ((400, 0, -300), 400, 0),
        ((60_000, 0, 120_000), 0, 60_000),
        ((0, YEAR_MS, YEAR_MS), YEAR_MS, -YEAR_MS),
        ((YEAR_MS, 0, SILENT), -DOWN_MS, YEAR_MS + DOWN_MS),
        ((YEAR_MS, 2 * YEAR_MS, 0), -DOWN_MS, YEAR_MS + DOWN_MS),
        ((YEAR_MS, SILENT, SILENT), -DOWN_MS, 0),
    ],
)
def test_first_timestamp_after_a_start_is_the_time_of_a_majority_or_else_of_the_log(errors_ms, log_error_ms, off_ms):
    voter = Voter(*errors_ms)
    assert (voter.error_after(), voter.time.off_ms()) == (log_error_ms, off_ms)


def test_empty_log_begins_at_the_earliest_clock_if_no_majority_agrees():
    assert Voter(YEAR_MS, 0, SILENT, last_ms=0).error_after() == 0


@pytest.mark.parametrize("errors_ms", [(YEAR_MS, 0, 0), (YEAR_MS, 0, SILENT), (YEAR_MS, 2 * YEAR_MS, -YEAR_MS)])
def test_log_time_keeps_its_pace_while_clocks_go_wrong_without_a_majority(errors_ms):
    voter = Voter(0, 0, 0)
    voter.error_after()
    voter.errors_ms = [*errors_ms]
    assert voter.error_after(10 * DOUBT_MS) == 0


def test_jump_of_all_clocks_is_accepted_only_after_it_has_lasted():
    voter = Voter(0, 0, 0)
    voter.error_after()
    voter.errors_ms = [YEAR_MS] * 3
    assert voter.error_after(DOUBT_MS - 1000) == 0
    assert voter.error_after(1000) == YEAR_MS


@pytest.mark.parametrize("own_ms", [0, 60_000])
@pytest.mark.parametrize("pause_ms", [13_000, 300_000])
def test_readings_that_have_waited_for_a_paused_node_do_not_slow_the_log_time_once_fresh_ones_arrive(pause_ms, own_ms):
    voter = Voter(own_ms, 0, 0)
    voter.error_after(1000)
    voter.steady_ms += pause_ms
    voter.errors_ms = [own_ms, -pause_ms, -pause_ms]
    voter.error_after()
    voter.errors_ms = [own_ms, 0, 0]
    assert [voter.error_after(1000) for _ in range(3)] == [0, 0, 0]


def test_jump_of_the_majority_is_doubted_also_by_a_node_whose_own_clock_is_far_ahead():
    voter = Voter(YEAR_MS, 0, 0, last_ms=0)
    voter.time.now_ms()
    voter.error_after(2000)
    voter.errors_ms = [YEAR_MS, DOWN_MS, DOWN_MS]
    assert voter.error_after(2000) == 0


def test_return_of_clocks_that_have_been_behind_for_long_is_doubted():
    voter = Voter(0, 0, 0)
    voter.error_after(1000)
    voter.errors_ms = [-DOWN_MS] * 3
    behind_ms = voter.error_after(1_000_000)
    voter.errors_ms = [0, 0, 0]
    assert voter.error_after(2000) <= behind_ms < 0


def test_clock_that_is_minutes_behind_stops_counting_as_soon_as_a_closer_majority_is_heard():
    voter = Voter(-300_000, 0, SILENT)
    assert voter.error_after() == -300_000
    voter.errors_ms[2] = 0
    assert voter.error_after() == 0


def test_old_reading_of_a_silent_peer_makes_no_majority():
    voter = Voter(0, YEAR_MS, 0)
    voter.error_after()
    voter.errors_ms[1] = SILENT
    voter.error_after(VALID_MS)
    voter.errors_ms[0] = YEAR_MS
    assert voter.error_after(2 * DOUBT_MS) == 0


def test_clock_that_counted_while_a_node_replayed_its_time_as_the_only_voter_is_forgotten():
    voter = Voter(YEAR_MS)
    voter.time.now_ms()
    voter.time.follow(Configuration(("n0", "n1", "n2")))
    voter.errors_ms += [0, SILENT]
    assert voter.error_after() == -DOWN_MS


@pytest.mark.parametrize("error_ms", [YEAR_MS, -500_000])
def test_leader_that_has_started_with_a_wrong_clock_stamps_even_its_first_entry_with_the_majoritys_time(error_ms):
    cluster = Cluster()
    cluster.elect("n1")
    cluster["n1"].clock_error_ms = error_ms
    cluster.kill("n1")
    cluster.restart("n1")
    cluster.await_leader()
    cluster.tick(10)
    if not (node := cluster["n1"].node).is_leader:
        cluster.leader.node.transfer("n1")
        cluster.until(lambda: node.is_leader)
    assert node.log_time.last_ms == pytest.approx(cluster.now_ms, abs=100)
    cluster.tick(DOUBT_MS // 10 + 10)
    node.propose(EntryKind.COMMANDS, b"k=v", None)
    assert node.log_time.last_ms == cluster.now_ms
