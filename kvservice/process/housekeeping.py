"""What the node does by itself, ten times a second: time for due deadlines, removal of expired keys, samples, limits.

A node that has had nothing to do for SETTLED_TICKS rests: it looks once in REST_SECONDS, or when the next deadline that
it knows has passed. The next command wakes it before it is run, so whatever that sets or holds up is seen as ever. On a
node that follows, entries of others wake it at the next look: their expired keys go that much later there.

Guarantees: each tick does bounded work; no command can observe that expired keys are removed (only DBSIZE counts).
Rates have settled before it rests.
Leaves to the caller: nothing; it runs from ``start`` until ``stop``.
Reference: Redis ``serverCron`` and its hz of 10.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from time import perf_counter_ns, time
from typing import Final

from kvservice.dispatch.leader.expired_keys import ActiveExpiry
from kvservice.dispatch.service import Service
from kvservice.gateway.listener import Listener
from kvservice.keyspace.expiry import expire_slice
from kvservice.keyspace.memory import ROUNDS_UNSEEN
from kvservice.keyspace.slots import SHARDS
from kvservice.observability.logs import Event, Log
from kvservice.observability.stats import RATE_SAMPLES
from kvservice.process import gc_policy

log = Log("housekeeping")

TICK_SECONDS: Final = 0.1
REST_TICKS: Final = 10
REST_SECONDS: Final = REST_TICKS * TICK_SECONDS
SETTLED_TICKS: Final = max(RATE_SAMPLES, SHARDS)
"""After so many without work all rates are those of rest, and shards with more or fewer keys were measured."""
RESTS_A_SAMPLE: Final = 5
"""The rates of a resting node hardly change, and sampling them is a quarter of its tick."""
CLOCK_STEP_SECONDS: Final = 0.25
"""From here on a change of the wall clock is a step and no drift: it happened within one tick."""
IDLE_SECONDS: Final = 0.95
"""Between looks for idle connections: once a second, whether it rests or not."""
EXPIRE_KEYS: Final = 200
"""Keys removed at most before the clock is looked at: about 0.2 ms, unless their values are large."""
EXPIRE_SLICE_NS: Final = 500_000
"""Fewer keys are removed at a time from when that has taken longer."""
EXPIRE_SECONDS: Final = 0.002
"""Time for removal in one turn; more follows in the next turns of the loop until all is done."""


class Housekeeping:
    """The ticker of a node."""

    def __init__(self, service: Service, listener: Listener, loop: asyncio.AbstractEventLoop) -> None:
        self._service = service
        self._active_expiry = ActiveExpiry(service)
        self._listener = listener
        self._loop = loop
        self._timer: asyncio.TimerHandle | None = None
        self._due_s = 0.0
        self._idle_due_s = 0.0
        """When to look for idle connections."""
        self._expire_keys = EXPIRE_KEYS
        """Keys to remove before the clock is looked at, by how long the last ones took."""
        self._work_seen = (0, 0, 0)
        """Commands, entries and expired keys at the last tick."""
        self._idle_ticks = 0
        """Ticks since there was work."""
        self._shards_due = SHARDS * ROUNDS_UNSEEN
        self._measured_s = 0.0
        self._clock_offset_s = 0.0
        """Wall clock less the loop's steady clock, at the last tick."""
        self.each_tick: list[Callable[[], None]] = []
        """Further work of a tick: snapshots that are due, memory accounting."""
        self.late: Callable[[float], None] = lambda _seconds: None
        """Told how late each tick came."""

    def start(self) -> None:
        """Begin ticking."""
        self._measured_s = self._loop.time()
        self._clock_offset_s = time() - self._measured_s
        self._wait(TICK_SECONDS)

    def stop(self) -> None:
        """Tick no more."""
        self._service.on_submit = None
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def wake(self) -> None:
        """Look ten times a second from now on, until there was nothing to do for a while."""
        self._idle_ticks = 0
        if self._service.on_submit is not None:
            self._service.on_submit = None
            self._wait(TICK_SECONDS)

    def _wait(self, seconds: float) -> None:
        if self._timer is not None:
            self._timer.cancel()
        self._due_s = self._loop.time() + seconds
        self._timer = self._loop.call_later(seconds, self._tick)

    def _tick(self) -> None:
        now_s = self._loop.time()
        late_s = max(0.0, now_s - self._due_s)
        self.late(late_s)
        if not self._service.stats.is_cron_paused:
            self._service.stats.latency.note("event-loop", late_s * 1000)
            self._work(now_s)
        seconds = self._rest_seconds()
        self._wait(seconds)
        self._service.on_submit = self.wake if seconds > TICK_SECONDS else None

    def _rest_seconds(self) -> float:
        """Return when to look again: after a tick while there is work, or was lately."""
        service, machine = self._service, self._service.machine
        work = service.stats.commands_processed, machine.index, service.stats.expired_keys
        if work != self._work_seen or service.stats.over_limit_now_ms or service.stats.is_cron_paused:
            self._work_seen = work
            self._idle_ticks = 0
            self._shards_due = SHARDS * ROUNDS_UNSEEN
        self._idle_ticks += 1
        if self._idle_ticks <= SETTLED_TICKS:
            return TICK_SECONDS
        deadlines = [
            due for each in machine.databases if each.expiry_count and (due := each.expiry.next_expiry_ms()) is not None
        ]
        left_s = (min(deadlines) - service.runner.wall_clock_ms()) / 1000 if deadlines else REST_SECONDS
        return min(REST_SECONDS, max(TICK_SECONDS, left_s))

    def _work(self, now_s: float) -> None:
        service = self._service
        service.stats.latency.note("aof-fsync-always", service.this_node.wal_stats.take_longest_sync_seconds() * 1000)
        self._watch_clock(now_s)
        machine = service.machine
        if service.refusal is None and service.stats.is_expiring_actively and not service.holds.is_paused:
            if machine.notifications.table.is_needed:
                self._active_expiry.look()
            else:
                self._move_time_if_due()
            self._expire()
        self._measure_memory(now_s)
        if self._idle_ticks <= SETTLED_TICKS or self._idle_ticks % RESTS_A_SAMPLE == 0:
            service.stats.sample(now_s, machine.memory.used_bytes)
        gc_policy.allow_full(not machine.is_paused)
        for act in () if machine.is_paused else self.each_tick:
            act()
        if now_s >= self._idle_due_s:
            self._idle_due_s = now_s + IDLE_SECONDS
            self._listener.close_idle(now_s)

    def _measure_memory(self, now_s: float) -> None:
        """Measure a shard for each tick that has gone by, until all are known as they are since there was work."""
        ticks = max(1, min(REST_TICKS, round((now_s - self._measured_s) / TICK_SECONDS)))
        self._measured_s = now_s
        for _ in range(min(ticks, self._shards_due)):
            self._shards_due -= 1
            self._service.machine.memory.refresh_shard()

    def _watch_clock(self, now_s: float) -> None:
        """Log a wall clock that was set: deadlines come early or late by as much."""
        offset_s = time() - now_s
        if abs(offset_s - self._clock_offset_s) > CLOCK_STEP_SECONDS:
            log.warning(Event.CLOCK_STEPPED, seconds=round(offset_s - self._clock_offset_s, 3))
        self._clock_offset_s = offset_s

    def _move_time_if_due(self) -> None:
        """Propose an empty entry when a deadline has passed by the clock: only the log moves time."""
        machine = self._service.machine
        now_ms = self._service.runner.wall_clock_ms()
        for database in machine.databases:
            due_ms = database.expiry.next_expiry_ms() if database.expiry_count else None
            if due_ms is not None and machine.clock.stamp_ms < due_ms <= now_ms:
                self._service.move_time()
                return

    def _expire(self) -> None:
        """Remove keys whose deadline the log has passed, in slices; the rest in later turns."""
        service = self._service
        machine = service.machine
        started_ns = perf_counter_ns()
        spent_ns = 0
        while True:
            until_ms = machine.notifications.removed_alone_until_ms
            removed, has_more = expire_slice(machine.databases, until_ms, self._expire_keys)
            service.stats.expired_keys += removed + machine.notifications.take_expired()
            before_ns, spent_ns = spent_ns, perf_counter_ns() - started_ns
            slices = EXPIRE_SLICE_NS / (spent_ns - before_ns + 1)
            self._expire_keys = max(1, min(EXPIRE_KEYS, int(self._expire_keys * min(2, slices)) + 1))
            if not has_more:
                service.stats.expire_nanoseconds += spent_ns
                return
            if spent_ns > EXPIRE_SECONDS * 1e9:
                service.stats.expire_nanoseconds += spent_ns
                service.stats.expire_cuts += 1
                service.stats.latency.note("expire-cycle", spent_ns / 1e6)
                self._loop.call_soon(self._expire)
                return
