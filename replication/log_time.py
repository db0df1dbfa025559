"""Log time: the clock that timestamps entries, and against which expiry times are compared.

1. Log time is the leader's wall clock, but never earlier than a previous timestamp.
2. While the wall clock is behind log time, log time advances by the monotonic clock, 1% slower. So ``EX 2`` expires
   after 2.02 s, and the wall clock catches up by an hour in four days. This holds across leader changes, since every
   node knows the last timestamp and when it arrived.
3. If the wall clock jumps ahead by more than AHEAD_MS while the node runs, the jump is accepted only after DOUBT_MS.
   Until then the monotonic clock extrapolates the old time, so a brief jump has no effect.

A node cannot know whether its clock is right at startup, so it trusts it. If the wall clock is behind the log at
startup, the node cannot know how long the cluster was down either, and keys expire that much later.

Guarantees: timestamps never decrease, whatever the clocks do. Reading the time affects later reads only by rule 3.
Leaves to the caller: a monotonic clock that keeps running during suspend, reading the time at least every few seconds,
and reporting every timestamp that enters the log (``seen``).
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

AHEAD_MS: Final = 1000
"""More than clock slewing or a leap second, and less than the TTL of a typical lock."""
DOUBT_MS: Final = 10_000
SLOWER: Final = 100
"""While the wall clock is behind, log time loses one part in this many (rule 2)."""
COMPARE_MS: Final = 100
"""The wall clock is trusted without reading the monotonic clock for this long after both were compared."""

Clock = Callable[[], int]


class LogTime:
    """The log's time, as one node knows it."""

    __slots__ = (
        "_ahead_since_ms",
        "_base",
        "_compared",
        "_compared_ms",
        "_monotonic_ms",
        "_offset_ms",
        "_trusted_until_ms",
        "_wall_ms",
        "last_ms",
    )

    def __init__(self, wall_clock_ms: Clock, monotonic_clock_ms: Clock, last_ms: int = 0) -> None:
        self._wall_ms = wall_clock_ms
        self._monotonic_ms = monotonic_clock_ms
        self.last_ms = last_ms
        """The latest known timestamp."""
        monotonic_ms = monotonic_clock_ms()
        self._base = last_ms, monotonic_ms
        """A pair of log time and monotonic time from around the last timestamp; the starting point of rule 2."""
        self._offset_ms = wall_clock_ms() - monotonic_ms
        """The accepted wall clock minus the monotonic clock."""
        self._ahead_since_ms: int | None = None
        """The monotonic time at which the wall clock jumped ahead."""
        self._compared = self._base
        """Wall and monotonic time at the last comparison in which log time followed the wall clock."""
        self._compared_ms = self._trusted_until_ms = 0
        """The range of the wall clock that needs no new comparison."""

    def now_ms(self) -> int:
        """Return the log's time. Hot path."""
        wall_ms = self._wall_ms()
        if self._compared_ms <= wall_ms < self._trusted_until_ms and wall_ms >= self.last_ms:
            return wall_ms
        return self._compare_clocks(wall_ms)

    def _compare_clocks(self, wall_ms: int) -> int:
        monotonic_ms = self._monotonic_ms()
        accepted_ms = self._accepted(wall_ms, monotonic_ms)
        slow_ms = max(self.last_ms, self._slow(monotonic_ms))
        if accepted_ms != wall_ms or wall_ms < slow_ms:
            self._trusted_until_ms = 0
            return max(accepted_ms, slow_ms)
        self._compared = wall_ms, monotonic_ms
        self._compared_ms, self._trusted_until_ms = wall_ms, wall_ms + COMPARE_MS
        return wall_ms

    def _accepted(self, wall_ms: int, monotonic_ms: int) -> int:
        """Return the wall clock, or its extrapolation if it has recently jumped ahead (rule 3)."""
        offset_ms = wall_ms - monotonic_ms
        if offset_ms - self._offset_ms > AHEAD_MS:
            if self._ahead_since_ms is None:
                self._ahead_since_ms = monotonic_ms
            if monotonic_ms - self._ahead_since_ms < DOUBT_MS:
                return monotonic_ms + self._offset_ms
        self._ahead_since_ms = None
        self._offset_ms = offset_ms
        return wall_ms

    def _slow(self, monotonic_ms: int) -> int:
        """Return log time according to rule 2."""
        base_ms, at_ms = self._base
        passed_ms = monotonic_ms - at_ms
        return base_ms + passed_ms - passed_ms // SLOWER

    def seen(self, stamp_ms: int) -> None:
        """Record the timestamp of a log entry, from this node or another. Hot path."""
        if stamp_ms <= self.last_ms:
            return
        self.last_ms = stamp_ms
        if self._compared_ms <= stamp_ms < self._trusted_until_ms:
            self._base = self._compared
            return
        monotonic_ms = self._monotonic_ms()
        if stamp_ms > self._slow(monotonic_ms):
            self._base = stamp_ms, monotonic_ms
