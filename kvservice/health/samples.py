"""The traffic of the cluster over time: a sliding window of the last STEP_SECONDS, and an hour of samples.

Guarantees: memory is bounded. Only this node's clock is used, so the members' clocks need not agree.
Leaves to the caller: supplying the time, and calling ``advance`` every few seconds.
"""

from __future__ import annotations

from collections import deque
from statistics import median
from typing import Final, NamedTuple

from kvservice.health.answers import Series
from kvservice.health.traffic import NO_TRAFFIC, Traffic, combined, growth, latency_of

STEP_SECONDS: Final = 20
SAMPLES: Final = 180
USUAL_SAMPLES_MIN: Final = 9
"""Three minutes of samples with commands, the minimum for a meaningful latency baseline."""


class Sample(NamedTuple):
    """One point of each series."""

    reads: float | None = None
    writes: float | None = None
    p50_ms: float | None = None
    p99_ms: float | None = None
    memory: int | None = None
    evicted: float | None = None
    errors: float | None = None


class Samples:
    """The sliding window and the samples that one node keeps."""

    def __init__(self, now_s: float) -> None:
        self.recent = NO_TRAFFIC
        """The total traffic in the sliding window."""
        self.usual_ms: float | None = None
        """The latency baseline: the median of the last hour's p99 samples."""
        self._window: deque[tuple[float, Traffic]] = deque()
        self._step = int(now_s // STEP_SECONDS)
        self._in_step = NO_TRAFFIC
        self._memory_bytes = 0
        self._finished: dict[int, Sample] = {}

    def add(self, now_s: float, traffic: Traffic) -> None:
        """Add the traffic that a node has just reported."""
        self._window.append((now_s, traffic))
        self.recent = combined(self.recent, traffic)
        self._in_step = combined(self._in_step, traffic)

    def advance(self, now_s: float, memory_bytes: int) -> None:
        """Move the window and the samples to `now_s`. If the clock was set back, drop the data from the future."""
        self._memory_bytes = memory_bytes
        while self._window and not 0 <= now_s - self._window[0][0] < STEP_SECONDS:
            self.recent = growth(self._window.popleft()[1], self.recent)
        step = int(now_s // STEP_SECONDS)
        if step == self._step:
            return
        self._finished[self._step] = self._sample(self._in_step)
        self._finished = {at: sample for at, sample in self._finished.items() if step - SAMPLES < at < step}
        self._step, self._in_step = step, NO_TRAFFIC
        known = [sample.p99_ms for sample in self._finished.values() if sample.p99_ms is not None]
        self.usual_ms = median(known) if len(known) >= USUAL_SAMPLES_MIN else None

    def series(self) -> tuple[int, Series]:
        """Return when the first sample begins, and all samples. The last one is the sliding window."""
        first = self._step - SAMPLES + 1
        samples = [*(self._finished.get(at, Sample()) for at in range(first, self._step)), self._sample(self.recent)]
        return first * STEP_SECONDS, Series(*map(list, zip(*samples, strict=True)))

    def _sample(self, traffic: Traffic) -> Sample:
        latency = latency_of(traffic)
        return Sample(
            reads=traffic.reads / STEP_SECONDS,
            writes=traffic.writes / STEP_SECONDS,
            p50_ms=latency.p50_ms if latency else None,
            p99_ms=latency.p99_ms if latency else None,
            memory=self._memory_bytes,
            evicted=traffic.evicted / STEP_SECONDS,
            errors=traffic.errors / STEP_SECONDS,
        )
