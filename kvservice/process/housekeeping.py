"""Periodic work, ten times a second: advancing log time, removing expired keys, sampling statistics, checking limits.

After SETTLED_TICKS without work a node goes idle: it ticks once per REST_SECONDS, or at the next known expiry time. The
next command wakes it before that command runs, so the node ticks at the normal rate afterwards. On a follower,
replicated entries wake it only at the next tick, so their keys may be removed that much later after they expire.

Guarantees: each tick does bounded work. Rates have settled before the node goes idle.
Leaves to the caller: nothing; it runs from ``start`` until ``stop``.
Reference: Redis ``serverCron`` and its hz of 10.
"""

from __future__ import annotations

import asyncio
from functools import partial
from time import time
from typing import Final

from kvservice.assembly.node import Parts
from kvservice.gateway.listener import Listener
from kvservice.node.duties import Duties
from kvservice.observability.logs import Event, Log
from kvservice.observability.loop_lag import LoopLag
from kvservice.observability.stats import RATE_SAMPLES
from kvservice.process import gc_policy

log = Log("housekeeping")

TICK_SECONDS: Final = 0.1
REST_TICKS: Final = 10
REST_SECONDS: Final = REST_TICKS * TICK_SECONDS
SETTLED_TICKS: Final = RATE_SAMPLES
"""After this many ticks without work, all rates have settled."""
RESTS_A_SAMPLE: Final = 5
"""An idle node samples only on every fifth tick: its rates hardly change, and sampling is a quarter of a tick's cost.
"""
CLOCK_STEP_SECONDS: Final = 0.25
"""A larger change of the wall clock within one tick is a step and not drift."""
IDLE_SECONDS: Final = 0.95
"""Interval of the check for idle connections: about once a second, even on an idle node."""


class Housekeeping:
    """Runs a node's periodic work."""

    def __init__(self, parts: Parts, listener: Listener, lag: LoopLag, loop: asyncio.AbstractEventLoop) -> None:
        self._parts = parts
        self._connections = parts.connections
        self._machine = parts.machine
        self._stats = parts.stats
        self._this_node = parts.this_node
        self._wall_clock_ms = parts.replica.timers.wall_clock_ms
        self._lag = lag
        self._listener = listener
        self._loop = loop
        self._timer: asyncio.TimerHandle | None = None
        self.due_s = 0.0
        self._idle_due_s = 0.0
        """When to look for idle connections."""
        self._work_seen = (0, 0, 0)
        """Commands, entries and expired keys at the last tick."""
        self._idle_ticks = 0
        """Ticks since there was work."""
        self._clock_offset_s = 0.0
        """Wall clock minus the event loop's monotonic clock, at the last tick."""

    def start(self) -> None:
        """Begin ticking. The duties that are listed here also run while an entry is paused."""
        self._duties = Duties(
            self._parts.platform.on_failed_duty,
            wall_clock=self._watch_clock,
            between_entries=partial(self._machine.between_entries, self._work_between_entries),
            statistics=self._sample,
            process_memory=self._parts.memory_watch.tick,
            idle_clients=self._close_idle,
        )
        self._measured_s = self._loop.time()
        self._clock_offset_s = time() - self._measured_s
        self._wait(TICK_SECONDS)

    def stop(self) -> None:
        """Stop ticking."""
        self._connections.on_submit = None
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def wake(self) -> None:
        """Return to ten ticks a second, until the node is idle again."""
        self._idle_ticks = 0
        if self._connections.on_submit is not None:
            self._connections.on_submit = None
            self._wait(TICK_SECONDS)

    def _wait(self, seconds: float) -> None:
        if self._timer is not None:
            self._timer.cancel()
        self.due_s = self._loop.time() + seconds
        self._timer = self._loop.call_later(seconds, self._tick)

    def _tick(self) -> None:
        late_s, seconds = max(0.0, self._loop.time() - self.due_s), TICK_SECONDS
        try:
            self._lag.note(late_s)
            if not self._stats.is_cron_paused:
                self._stats.latency.note("event-loop", late_s * 1000)
                gc_policy.allow_full(False)
                self._duties.run()
            seconds = self._rest_seconds()
        finally:
            self._wait(seconds)
        self._connections.on_submit = self.wake if seconds > TICK_SECONDS else None

    def _rest_seconds(self) -> float:
        """Return the seconds until the next tick: TICK_SECONDS unless the node is idle."""
        machine = self._machine
        work = self._stats.commands_processed, machine.index, self._stats.expired_keys
        # Ticks count for how long a client has not read its replies.
        needs_ticks = self._stats.over_limit_now_ms or self._stats.is_cron_paused or self._this_node.replies.held_bytes
        if work != self._work_seen or needs_ticks:
            self._work_seen = work
            self._idle_ticks = 0
        self._idle_ticks += 1
        if self._idle_ticks <= SETTLED_TICKS:
            return TICK_SECONDS
        deadlines = [
            due for each in machine.databases if each.expiry_count and (due := each.table.earliest_ms()) is not None
        ]
        left_s = (min(deadlines) - self._wall_clock_ms()) / 1000 if deadlines else REST_SECONDS
        return min(REST_SECONDS, max(TICK_SECONDS, left_s))

    def _sample(self) -> None:
        self._stats.latency.note("aof-fsync-always", self._this_node.wal_stats.take_longest_sync_seconds() * 1000)
        if self._idle_ticks <= SETTLED_TICKS or self._idle_ticks % RESTS_A_SAMPLE == 0:
            self._stats.sample(self._loop.time(), self._machine.memory.used_bytes)

    def _close_idle(self) -> None:
        if (now_s := self._loop.time()) >= self._idle_due_s:
            self._idle_due_s = now_s + IDLE_SECONDS
            self._listener.close_idle(now_s)

    def _work_between_entries(self) -> None:
        if self._timer is None:  # stopped while the entry was paused
            return
        gc_policy.allow_full(True)
        self._parts.duties.run()

    def _watch_clock(self) -> None:
        """Log a step of the wall clock."""
        offset_s = time() - self._loop.time()
        if abs(offset_s - self._clock_offset_s) > CLOCK_STEP_SECONDS:
            log.warning(Event.CLOCK_STEPPED, seconds=round(offset_s - self._clock_offset_s, 3))
        self._clock_offset_s = offset_s
