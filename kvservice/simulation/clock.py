"""The simulator's virtual clock and event queue. Time jumps from one event to the next.

Guarantees: events due at the same time run in the order they were scheduled, so a run depends only on its seed.
Leaves to the caller: ignoring events that it no longer wants, because they cannot be cancelled.
"""

from __future__ import annotations

from collections.abc import Callable
from heapq import heappop, heappush
from typing import Any

Act = Callable[..., object]


class VirtualClock:
    """Virtual time in microseconds since the start of the run."""

    __slots__ = ("_last", "_queue", "happened", "now_us")

    def __init__(self) -> None:
        self.now_us = 0
        self.happened = 0
        """The number of events that have run."""
        self._last = 0
        self._queue: list[tuple[int, int, Act, tuple[Any, ...]]] = []

    def __len__(self) -> int:
        return len(self._queue)

    def after(self, delay_us: int, act: Act, *arguments: object) -> None:
        """Schedule a call after a delay; a negative delay counts as zero."""
        self._last += 1
        heappush(self._queue, (self.now_us + max(0, delay_us), self._last, act, arguments))

    def at(self, due_us: int, act: Act, *arguments: object) -> None:
        """Schedule a call at a time that is not in the past."""
        self._last += 1
        heappush(self._queue, (due_us, self._last, act, arguments))

    def run_until(self, end_us: int) -> None:
        """Run all events due up to and including ``end_us``, and advance the clock to it."""
        queue = self._queue
        happened = 0
        while queue and queue[0][0] <= end_us:
            self.now_us, _, act, arguments = heappop(queue)
            happened += 1
            act(*arguments)
        self.happened += happened
        self.now_us = max(self.now_us, end_us)
