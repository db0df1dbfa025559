"""The housekeeping tick: advancing the log's time, expiring keys, running hooks and closing idle connections."""

from __future__ import annotations

import asyncio
from itertools import count
from typing import cast

import pytest

from kvservice.dispatch.expiry.key_upkeep import EXPIRE_KEYS, EXPIRE_SLICE_NS, KeyUpkeep
from kvservice.gateway.listener import Listener
from kvservice.observability.loop_lag import LoopLag
from kvservice.process.housekeeping import REST_SECONDS, SETTLED_TICKS, TICK_SECONDS, Housekeeping
from kvservice.protocol.encoding import encode_commands
from persistence.wal_stats import WalStats
from replication.core.messages import EntryKind
from tests.kvservice.dispatch.slicing.long_work import NAMES, next_slices
from tests.kvservice.fake_node import START_MS, FakeNode


class FakeLoop:
    """Timers that come due when a test says so."""

    def __init__(self, node: FakeNode) -> None:
        self.call_soon = node.soon.append
        self.timers: list[FakeTimer] = []
        self.now_s = 100.0

    def time(self) -> float:
        return self.now_s

    def call_later(self, seconds: float, act: object) -> FakeTimer:
        self.timers = [timer for timer in self.timers if not timer.is_cancelled]
        self.timers.append(FakeTimer(act, seconds))
        return self.timers[-1]


class FakeTimer:
    """A timer that may be cancelled."""

    def __init__(self, act: object, seconds: float) -> None:
        self.act = act
        self.seconds = seconds
        self.is_cancelled = False

    def cancel(self) -> None:
        self.is_cancelled = True


class FakeListener:
    """Counts how often idle connections were looked for."""

    def __init__(self) -> None:
        self.looks = 0

    def close_idle(self, _now_s: float) -> None:
        self.looks += 1


class Ticker:
    """Housekeeping of a service whose clocks a test moves together."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.now_ms = START_MS
        monkeypatch.setattr(FakeNode, "wall_clock_ms", lambda _node: self.now_ms)
        self.node = FakeNode()
        self.loop = FakeLoop(self.node)
        self.listener = FakeListener()
        self.housekeeping = Housekeeping(
            self.node, cast(Listener, self.listener), LoopLag(), cast(asyncio.AbstractEventLoop, self.loop)
        )
        self.node.upkeep.now_ns = count(step=1000).__next__
        self.housekeeping.start()

    def tick(self, pass_ms: int = 100) -> None:
        """Let time pass and one tick come."""
        self.now_ms += pass_ms
        self.node.driver.now_ms = max(self.node.driver.now_ms, self.now_ms)
        self.loop.now_s += TICK_SECONDS
        act = self.loop.timers.pop().act
        assert callable(act)
        act()

    def settle(self) -> None:
        """Let everything happen that a tick has asked for."""
        self.node.turn()
        self.node.commit()


@pytest.fixture
def ticker(monkeypatch: pytest.MonkeyPatch) -> Ticker:
    return Ticker(monkeypatch)


def test_idle_leader_appends_noop_entry_so_that_expired_key_is_removed(ticker: Ticker) -> None:
    node = ticker.node
    node.run(node.peer(), "SET k v PX 250", "SET j v")
    ticker.tick()
    ticker.tick()
    ticker.settle()
    assert len(node.driver.log) == 1, "nothing is due yet"
    for _ in range(3):
        ticker.tick()
        ticker.settle()
    assert node.driver.log[-1].kind == EntryKind.NOOP
    ticker.tick()
    assert node.machine.databases[0].key_count == 1
    assert node.stats.expired_keys == 1
    entries = len(node.driver.log)
    for _ in range(10):
        ticker.tick()
        ticker.settle()
    assert len(node.driver.log) == entries, "a node with nothing to expire is quiet"


def test_key_does_not_expire_by_wall_clock_until_log_entry_is_committed(ticker: Ticker) -> None:
    node = ticker.node
    node.run(node.peer(), "SET k v PX 250")
    for _ in range(20):
        ticker.tick()
        node.turn()
    assert node.machine.databases[0].key_count == 1
    assert node.stats.expired_keys == 0


def test_many_keys_expiring_at_once_are_removed_incrementally(ticker: Ticker, monkeypatch: pytest.MonkeyPatch) -> None:
    node = ticker.node
    count = 5 * EXPIRE_KEYS
    node.run(node.peer(), *(f"SET k{number} v PX 100" for number in range(count)))
    monkeypatch.setattr("kvservice.dispatch.expiry.key_upkeep.EXPIRE_SECONDS", 0.0)
    for _ in range(4):
        ticker.tick()
        node.commit()
        if node.machine.clock.stamp_ms < START_MS + 100 or node.soon:
            for _ in range(len(node.soon)):
                node.soon.popleft()()
        node.commit()
        if node.stats.expired_keys:
            break
    removed = count - node.machine.databases[0].key_count
    assert 0 < removed < count
    assert node.stats.expire_cuts > 0
    node.turn()
    assert node.machine.databases[0].key_count == 0
    assert node.stats.expire_nanoseconds > 0
    assert node.stats.expired_keys == count


@pytest.mark.parametrize("reason", ["pause", "debug", "loading"])
def test_active_expiry_stops_while_node_is_paused_draining_or_disabled_by_debug(ticker: Ticker, reason: str) -> None:
    node = ticker.node
    node.run(node.peer(), "SET k v PX 100")
    if reason == "pause":
        node.run(node.peer(), "CLIENT PAUSE 60000")
    elif reason == "debug":
        node.stats.is_expiring_actively = False
    else:
        node.replica.drain.begin()
    for _ in range(5):
        ticker.tick()
        ticker.settle()
    assert len(node.driver.log) == 1
    assert node.machine.databases[0].key_count == 1


def test_active_expiry_removes_no_keys_while_log_entry_is_partially_applied(ticker: Ticker, monkeypatch) -> None:
    node, db = ticker.node, ticker.node.machine.databases[0]
    node.run(node.peer(), *(f"SET k{number} v PX 100" for number in range(5 * EXPIRE_KEYS)))
    monkeypatch.setattr("kvservice.dispatch.expiry.key_upkeep.EXPIRE_SECONDS", 0.0)
    ticker.tick(200)
    ticker.settle()
    ticker.tick()
    left = db.key_count
    assert 0 < left < 5 * EXPIRE_KEYS
    node.machine.is_paused = True
    node.turn()
    ticker.tick()
    assert db.key_count == left
    node.machine.is_paused = False
    ticker.tick()
    node.turn()
    assert db.key_count == 0


def begin_long_entries(node: FakeNode, count: int) -> None:
    """Begin to apply entries that pause. As on a follower with a backlog, each begins when the one before it ends."""
    runner = node.replica.runner
    runner.long_entries.first_slice_ns = runner.scheduler.budget_ns = 0
    node.ends_long_entries = False
    for _ in range(count):
        node.driver.propose(EntryKind.COMMANDS, encode_commands([f"SADD set {NAMES}".encode().split()]), None)
    node.driver.applied = lambda: node.commit(min(1, len(node.driver.queued)))
    node.commit(1)
    assert node.machine.is_paused


def test_background_tasks_run_once_between_consecutive_long_writes(ticker: Ticker) -> None:
    machine, calls = ticker.node.machine, []
    ticker.node.duties.by_name.update(added=lambda: calls.append((machine.index, machine.is_paused)))
    begin_long_entries(ticker.node, 3)
    while machine.is_paused:
        ticker.tick()
        next_slices(ticker.node)
    assert calls == [(1, False), (2, False), (3, False)]


def test_expired_keys_are_removed_between_consecutive_long_writes(ticker: Ticker) -> None:
    node = ticker.node
    node.run(node.peer(), "SET k v PX 100")
    node.driver.now_ms += 200
    begin_long_entries(node, 2)
    while node.machine.index == 2:
        assert node.stats.expired_keys == 0
        ticker.tick()
        next_slices(node)
    assert node.machine.is_paused
    assert node.stats.expired_keys == 1


def test_background_tasks_postponed_by_long_write_do_not_run_after_shutdown_has_begun(ticker: Ticker) -> None:
    calls = []
    ticker.node.duties.by_name.update(added=lambda: calls.append("a"))
    begin_long_entries(ticker.node, 1)
    ticker.tick()
    ticker.housekeeping.stop()
    while ticker.node.machine.is_paused:
        next_slices(ticker.node)
    assert calls == []


def test_debug_pause_cron_suspends_all_housekeeping(ticker: Ticker) -> None:
    node = ticker.node
    calls: list[str] = []
    ticker.node.duties.by_name.update(added=lambda: calls.append("a"))
    node.run(node.peer(), "SET k v PX 100")
    node.stats.is_cron_paused = True
    for _ in range(20):
        ticker.tick()
        ticker.settle()
    assert (calls, ticker.listener.looks, node.machine.databases[0].key_count) == ([], 0, 1)
    node.stats.is_cron_paused = False
    for _ in range(5):
        ticker.tick()
        ticker.settle()
    assert calls == ["a"] * 5
    assert node.machine.databases[0].key_count == 0


def test_background_tasks_run_every_tick_and_idle_clients_are_checked_every_tenth_tick(ticker: Ticker) -> None:
    calls: list[str] = []
    ticker.node.duties.by_name.update(a=lambda: calls.append("a"), b=lambda: calls.append("b"))
    for _ in range(20):
        ticker.tick()
    assert calls == ["a", "b"] * 20
    assert ticker.listener.looks == 2


def test_longest_recent_fsync_is_reported_to_latency_monitor(ticker: Ticker) -> None:
    node = ticker.node
    wal = WalStats()
    node.replica.this_node.wal_stats = wal
    node.run(node.peer(), "CONFIG SET latency-monitor-threshold 100")
    for seconds in (0.150, 0.300, 0.001):
        wal.count_sync(seconds)
    ticker.tick()
    ticker.tick()
    assert [sample.milliseconds for sample in node.stats.latency.events["aof-fsync-always"].samples] == [300]


def test_stopping_housekeeping_cancels_its_timer(ticker: Ticker) -> None:
    ticker.tick()
    ticker.housekeeping.stop()
    assert [timer.is_cancelled for timer in ticker.loop.timers] == [True]


def test_housekeeping_can_be_stopped_before_start() -> None:
    node = FakeNode()
    loop = cast(asyncio.AbstractEventLoop, FakeLoop(node))
    Housekeeping(node, cast(Listener, FakeListener()), LoopLag(), loop).stop()


def test_key_that_expires_during_snapshot_is_saved_before_it_is_removed(ticker: Ticker) -> None:
    node = ticker.node
    node.run(node.peer(), "SET k v PX 100")
    saved: list[int] = []

    class Saver:
        def save_before(self, slot: int, _key: bytes) -> None:
            saved.append(slot)

    node.machine.snapshot = Saver()
    for _ in range(5):
        ticker.tick()
        ticker.settle()
    assert node.machine.databases[0].key_count == 0
    assert len(set(saved)) == 1


def rest(ticker: Ticker) -> float:
    """Leave the node idle until it lengthens its tick interval, and return that interval."""
    for _ in range(2 * SETTLED_TICKS):
        ticker.tick()
        ticker.settle()
    return ticker.loop.timers[-1].seconds


def test_idle_node_slows_housekeeping_and_next_command_restores_normal_interval(ticker: Ticker) -> None:
    node = ticker.node
    late: list[float] = []
    ticker.housekeeping._lag.note = late.append
    assert rest(ticker) == REST_SECONDS
    late.clear()
    node.send(node.peer(), "SET k v PX 250")
    assert [timer.seconds for timer in ticker.loop.timers] == [TICK_SECONDS]
    ticker.loop.now_s += 0.3
    ticker.tick()
    assert late == [pytest.approx(0.3)], "what a command held up is seen, also if it was the first for long"
    ticker.settle()
    for _ in range(5):
        ticker.tick()
        ticker.settle()
    assert node.machine.databases[0].key_count == 0


def test_idle_node_schedules_housekeeping_for_next_key_expiry(ticker: Ticker) -> None:
    node = ticker.node
    node.run(node.peer(), "SET k v PX 60000")
    assert rest(ticker) == REST_SECONDS
    ticker.now_ms = START_MS + 59_600
    ticker.tick(0)
    assert ticker.loop.timers[-1].seconds == pytest.approx(0.4, abs=0.13)


@pytest.mark.parametrize("reason", ["entries", "memory", "debug", "announcement"])
def test_housekeeping_keeps_normal_interval_while_node_has_work(ticker: Ticker, reason: str) -> None:
    node = ticker.node
    assert rest(ticker) == REST_SECONDS
    if reason == "entries":
        ticker.node.duties.by_name.update(added=node.replica.router.move_time)
    elif reason == "memory":
        node.stats.over_limit_now_ms = 1
    elif reason == "debug":
        node.stats.is_cron_paused = True
    else:
        ticker.node.duties.by_name.update(added=ticker.housekeeping.wake)
    assert rest(ticker) == TICK_SECONDS


def test_active_expiry_shrinks_its_batches_when_keys_are_slow_to_remove(
    ticker: Ticker, monkeypatch: pytest.MonkeyPatch
) -> None:
    limits: list[int] = []
    clock = count(step=10_000_000)

    def expire(_databases: object, _stamp_ms: int, limit: int) -> tuple[int, bool]:
        limits.append(limit)
        return limit, len(limits) < 5

    ticker.node.run(ticker.node.peer(), "SET k v EX 1000")
    monkeypatch.setattr("kvservice.dispatch.expiry.key_upkeep.expire_slice", expire)
    ticker.node.upkeep.now_ns = lambda: next(clock)
    ticker.tick()
    ticker.node.turn()
    assert limits[0] == EXPIRE_KEYS
    assert limits[1:] == sorted(limits[1:], reverse=True)
    assert limits[-1] < EXPIRE_KEYS // 50


@pytest.mark.slow
def test_active_expiry_keeps_up_with_fast_writer_of_short_lived_keys(ticker: Ticker) -> None:
    node, backlogs = ticker.node, []
    upkeep, peer, turns = (
        KeyUpkeep(
            node.replica.config,
            node.replica.machine,
            node.replica.stats,
            node.replica.timers,
            node.replica.runner,
            node.replica.router,
            node.replica.active_expiry,
            node.replica.field_expiry,
            node.replica.may_expire,
        ),
        node.peer(),
        [],
    )
    # Each slice seems to take half a millisecond, so the usual time is enough for a thousand keys.
    upkeep.now_ns, upkeep.continue_later = count(step=EXPIRE_SLICE_NS - 1).__next__, turns.append
    for number in range(25):
        node.run(peer, *(f"SET k{number}:{each} v PX 1" for each in range(3000)))
        node.driver.now_ms += 10
        upkeep.expire()
        assert len(turns) <= 1
        if turns and number % 2:
            turns.pop()()
        backlogs.append(node.machine.databases[0].key_count)
    assert max(backlogs[12:]) <= max(backlogs[:12]) + 3000 < 25_000
