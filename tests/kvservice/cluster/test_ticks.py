"""Tests of the Raft tick timer: an idle node sleeps, short delays are caught up, and a long stall is one tick."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from types import SimpleNamespace
from typing import Any, cast

import pytest

from kvservice.cluster.ticks import BUSY_TICKS, EVENTS_A_TICK, LISTENING_TICKS, TICK_SECONDS, Ticks
from replication.core.raft import Role
from replication.node import Node

ALWAYS = 1000


class Loop:
    """A clock that a test moves, the one timer that is set, and what comes in the next turn."""

    def __init__(self) -> None:
        self.now = 100.0
        self.due = 0.0
        self.fire: Callable[[], None] = lambda: None
        self.soon: list[Callable[[], None]] = []
        self.call_soon = self.soon.append

    def time(self) -> float:
        return self.now

    def call_later(self, seconds: float, fire: Callable[[], None]) -> Any:
        self.due, self.fire = self.now + seconds, fire
        return self

    def cancel(self) -> None:
        self.due = 0.0

    def reach(self, late: float = 0.0) -> None:
        """Come to the timer's moment, or later."""
        self.now = self.due + late
        self.fire()

    def turn(self) -> None:
        """Do what was asked for in the last turn."""
        while self.soon:
            self.soon.pop(0)()


class Counted:
    """A pulse and the node that it drives; ``until_due`` is what that says, ``count`` what it was given."""

    def __init__(self, until_due: int = 1, *, has_leases: bool = False, is_leader: bool = True) -> None:
        self.count = 0
        self.told = 0
        self.until_due = until_due
        self.is_leader = is_leader
        self.raft = SimpleNamespace(role=Role.LEADER if is_leader else Role.FOLLOWER, leader="n1")
        self.on_event: Callable[[], None] | None = None
        self.loop = Loop()
        loop = cast(asyncio.AbstractEventLoop, self.loop)
        self.ticks = Ticks(loop, self._passed, has_leases=has_leases)
        self.ticks.start(cast(Node, self))

    def ticks_until_due(self) -> int:
        return self.until_due

    def pass_ticks(self, count: int) -> None:
        self.count += count

    def _passed(self, count: int) -> int:
        self.told += count
        return ALWAYS

    def happens(self, after_seconds: float) -> None:
        """Let something happen to the node."""
        self.loop.now += after_seconds
        if self.on_event is not None:
            self.on_event()


def test_raft_timer_ticks_every_10_ms_while_work_is_due() -> None:
    counted = Counted()
    for _ in range(100):
        counted.loop.reach()
    assert counted.count == counted.told == 100
    assert counted.loop.now == pytest.approx(101.0)


def test_raft_timer_of_leader_sleeps_until_next_heartbeat() -> None:
    counted = Counted(until_due=10)
    for _ in range(11):
        counted.loop.reach()
    assert counted.count == counted.told == 101
    assert counted.loop.now == pytest.approx(101.01)


def test_raft_timer_of_follower_wakes_for_every_tick_shortly_before_election_timeout() -> None:
    counted = Counted(until_due=50, is_leader=False)
    counted.loop.reach()
    counted.until_due = LISTENING_TICKS
    counted.loop.reach()
    assert counted.count == 1 + 50 - LISTENING_TICKS
    for _ in range(LISTENING_TICKS):
        counted.loop.reach()
    assert counted.count == 51
    assert counted.loop.now == pytest.approx(100.51)


def test_idle_node_counts_raft_ticks_that_it_slept_through_when_it_is_woken() -> None:
    counted = Counted(until_due=50, is_leader=False)
    counted.loop.reach()
    counted.happens(0.234)
    assert counted.count == 24
    assert counted.on_event is None
    counted.loop.turn()
    assert counted.loop.due == pytest.approx(100.24 + 0.3), "it sleeps on, from now"
    counted.loop.reach()
    assert counted.told == counted.count == 54


def test_event_that_does_not_move_the_next_tick_keeps_the_timer() -> None:
    counted = Counted(until_due=50)
    counted.loop.reach()
    fire, counted.until_due = counted.loop.fire, 30
    counted.happens(0.205)
    counted.loop.turn()
    assert counted.loop.fire is fire
    counted.loop.reach()
    assert counted.count == 51
    assert counted.loop.due == pytest.approx(counted.loop.now + 0.3)


def test_sleeping_raft_timer_wakes_at_next_tick_when_leader_changes() -> None:
    counted = Counted(until_due=50, is_leader=False)
    counted.loop.reach()
    counted.happens(0.1)
    counted.raft.leader = "n2"
    counted.loop.turn()
    assert counted.loop.due == pytest.approx(counted.loop.now + 0.01)


def test_sleeping_raft_timer_wakes_earlier_when_its_next_deadline_moves_closer() -> None:
    counted = Counted(until_due=50, is_leader=False)
    counted.loop.reach()
    counted.until_due = 3
    counted.happens(0.205)
    counted.loop.turn()
    for _ in range(3):
        counted.loop.reach()
    assert counted.count == 1 + 20 + 3


def test_busy_node_reschedules_raft_timer_only_a_few_times_per_tick() -> None:
    counted = Counted(until_due=10)
    counted.loop.reach()
    for number in range(1, 9):
        counted.happens(0.001)
        assert len(counted.loop.soon) == (number <= EVENTS_A_TICK)
        counted.loop.turn()
    assert counted.on_event is None
    assert counted.loop.due == pytest.approx(100.02)
    counted.loop.reach()
    assert counted.count == 2


def test_raft_timer_of_busy_node_fires_every_tick_for_a_while_and_then_sleeps_again() -> None:
    counted = Counted(until_due=10)
    counted.loop.reach()
    for _ in range(EVENTS_A_TICK + 1):
        counted.happens(0.001)
        counted.loop.turn()
    for _ in range(BUSY_TICKS):
        counted.loop.reach()
        assert counted.on_event is None
    assert counted.count == counted.told == 1 + BUSY_TICKS
    counted.loop.reach()
    assert counted.on_event is not None
    assert counted.loop.due == pytest.approx(counted.loop.now + 0.1)


def test_raft_timer_catches_up_on_missed_ticks_after_short_delay() -> None:
    counted = Counted()
    counted.loop.reach(late=0.035)
    assert counted.count == 4
    counted.loop.reach()
    assert counted.count == 5
    assert counted.loop.now == pytest.approx(100.05)


def test_raft_timer_does_not_catch_up_on_missed_ticks_when_leader_leases_are_enabled() -> None:
    counted = Counted(has_leases=True)
    counted.loop.reach(late=0.035)
    assert counted.count == 1
    counted.loop.reach()
    assert counted.count == 2
    assert counted.loop.now == pytest.approx(100.055)


@pytest.mark.parametrize(("until_due", "is_leader", "count"), [(1, False, 2), (50, False, 2), (10, True, 11)])
def test_long_process_stall_counts_as_one_raft_tick_and_is_logged(
    until_due: int, is_leader: bool, count: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A leader also counts the ticks that it slept through, because they end with a heartbeat that peers expect."""
    said: list[tuple[object, dict[str, object]]] = []
    monkeypatch.setattr(
        "kvservice.observability.logs.Log.warning", lambda _self, event, **fields: said.append((str(event), fields))
    )
    counted = Counted(until_due=until_due, is_leader=is_leader)
    counted.loop.reach()
    counted.loop.reach(late=5.0)
    assert counted.count == count
    assert said == [("ticks_late", {"seconds": 5.0})]


def test_long_process_stall_counts_as_one_raft_tick_even_if_message_arrives_before_timer_fires() -> None:
    counted = Counted(until_due=50, is_leader=False)
    counted.loop.reach()
    counted.happens(7.0)
    counted.loop.fire()
    assert counted.count == 2, "the timer that is late as well finds it counted"
    counted.loop.turn()
    counted.until_due = 1
    counted.loop.reach()
    assert counted.count == 2 + 50 - LISTENING_TICKS


def test_stopped_raft_timer_delivers_no_more_ticks() -> None:
    counted = Counted(until_due=50)
    counted.loop.reach()
    counted.happens(0.3)
    counted.ticks.stop()
    counted.ticks.stop()
    assert counted.on_event is None
    counted.loop.turn()
    assert counted.loop.due == 0.0
    assert counted.told == 1


@pytest.mark.parametrize("stopped_s", [0.05, 0.25, 0.35, 5])
def test_follower_with_leases_does_not_count_stop_before_heartbeat_as_time_after_it(stopped_s: float) -> None:
    """Otherwise it would vote for another node while the lease from that heartbeat is valid."""
    counted = Counted(until_due=50, has_leases=True, is_leader=False)
    loop = counted.loop
    loop.reach()
    assert counted.on_event is not None
    counted.on_event()
    loop.now += stopped_s
    # The heartbeat is read in the same turn as the event before the stop.
    if counted.on_event is not None:
        counted.on_event()
    heard_s, counted.count = loop.now, 0
    loop.turn()
    for _ in range(3):
        loop.reach(late=max(0, loop.now - loop.due))
        assert counted.count <= 1 + round((loop.now - heard_s) / TICK_SECONDS)
