"""Measures event-loop lag: how long after its due time a timer fires.

Guarantees: one sample every INTERVAL_SECONDS while it runs. A stall shows as one sample of about its length, because
the next timer is set only after the last has fired. A stall of LOGGED_LAG_SECONDS or more is logged.
Leaves to the caller: calling `start` and `stop` on the loop's thread, or `note` from another timer of the same
frequency (process/housekeeping). uvloop's timers have a resolution of 1 ms, so a smaller lag means nothing.
"""

import asyncio
from time import perf_counter
from typing import Final

from kvservice.observability.latency_buckets import bucket_of, new_histogram
from kvservice.observability.logs import Event, Log

INTERVAL_SECONDS: Final = 0.1
LOGGED_LAG_SECONDS: Final = 0.5  # slices of work take about 1 ms, so this means a bug or a starved machine

_log = Log("loop_lag")


class LoopLag:
    """Samples of one event loop."""

    def __init__(self) -> None:
        self.histogram = new_histogram()
        self.total_seconds = 0.0
        self._longest_seconds = 0.0
        self._timer: asyncio.TimerHandle | None = None
        self._due = 0.0

    def start(self) -> None:
        """Begin to sample the running loop."""
        self._schedule(asyncio.get_running_loop())

    def stop(self) -> None:
        """End sampling; may be called twice."""
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def _schedule(self, loop: asyncio.AbstractEventLoop) -> None:
        self._due = perf_counter() + INTERVAL_SECONDS
        self._timer = loop.call_later(INTERVAL_SECONDS, self._fired, loop)

    def _fired(self, loop: asyncio.AbstractEventLoop) -> None:
        self.note(max(0.0, perf_counter() - self._due))
        self._schedule(loop)

    def take_longest_seconds(self) -> float:
        """Return the longest delay since the last call; for one reader."""
        longest, self._longest_seconds = self._longest_seconds, 0.0
        return longest

    def note(self, late_seconds: float) -> None:
        """Record how late a timer of this loop fired."""
        self.histogram[bucket_of(int(late_seconds * 1e6))] += 1
        self.total_seconds += late_seconds
        self._longest_seconds = max(self._longest_seconds, late_seconds)
        if late_seconds >= LOGGED_LAG_SECONDS:
            _log.warning(Event.EVENT_LOOP_STALLED, stalled_seconds=round(late_seconds, 3))
