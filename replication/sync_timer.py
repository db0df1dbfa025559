"""Judges a node's disk by how long the writes to its log take.

Guarantees: times are counted in ticks, which leave out the time in which this process stood still.
Leaves to the caller: assigning ``since_tick`` and ``last_ticks``, because a method would add a call to every write.
"""

from __future__ import annotations

from collections.abc import Callable, Sized
from typing import Final

from replication.core.settings import TICK_MS

HUNG_MS: Final = 5000
"""A disk that finishes nothing for this long counts as hung. Clients time out by then."""
RECENT_MS: Final = 3000
"""For how long the duration of the last write describes the disk."""


class SyncTimer:
    """Times the writes of one log."""

    def __init__(self, pending: Sized, ticks: Callable[[], int], count_steps: Callable[[], int]) -> None:
        # count_steps: grows while the log makes progress within a write, as when it begins a new segment.
        self._pending = pending
        self._ticks = ticks
        self._count_steps = count_steps
        self.since_tick = self._steps = 0
        """When the log last finished something or got work while idle, and ``count_steps`` at the last look."""
        self.last_ticks: int | None = None

    @property
    def age_ms(self) -> int:
        """For how long the log has had work without finishing any. Accurate to the interval between two looks."""
        steps, self._steps = self._steps, self._count_steps()
        if not self._pending:
            return 0
        if steps != self._steps:
            self.since_tick = self._ticks()
        return (self._ticks() - self.since_tick) * TICK_MS

    @property
    def recent_ms(self) -> int | None:
        """How long the last write took, or the running one if that is longer; None if there was none lately."""
        is_idle = not self._pending and (self._ticks() - self.since_tick) * TICK_MS > RECENT_MS
        if is_idle or self.last_ticks is None:
            return None
        return max(self.last_ticks * TICK_MS, self.age_ms)
