"""What the simulator knows about the log's time, for the models of commands that depend on it.

Guarantees: listeners get each entry once, in log order, when the first node is about to apply it.
Leaves to the caller: reporting every entry that a node applies, and every step of a wall clock.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Final

from kvservice.simulation.clock import VirtualClock

if TYPE_CHECKING:
    from replication.core.messages import Entry

EPOCH_MS: Final = 1_700_000_000_000
"""What a correct wall clock shows at the start of a run."""


class Timeline:
    """The timestamps of the log, and the range of the hosts' wall clocks."""

    def __init__(self, clock: VirtualClock) -> None:
        self.stamp_ms = 0
        """The timestamp of the newest entry that any node has applied."""
        self.listeners: list[Callable[[Entry], None]] = []
        self._clock = clock
        self._index = 0
        self._offset_ms_min = self.offset_ms_max = 0

    def applies(self, entry: Entry) -> None:
        """Record that a node is about to apply an entry."""
        if entry.index > self._index:
            self._index, self.stamp_ms = entry.index, max(self.stamp_ms, entry.stamp_ms)
            for listener in self.listeners:
                listener(entry)

    def clock_stepped(self, offset_ms: int) -> None:
        """Record that a wall clock is now off by ``offset_ms``."""
        self._offset_ms_min = min(self._offset_ms_min, offset_ms)
        self.offset_ms_max = max(self.offset_ms_max, offset_ms)

    def earliest_ms(self, since_us: int) -> int:
        """Return the earliest time that a node can have used since a moment.

        Old offsets count, as a node distrusts a jump for a while.
        """
        return EPOCH_MS + since_us // 1000 + self._offset_ms_min

    @property
    def latest_ms(self) -> int:
        """The latest time that a node can have used. Old offsets count, as the log's time never goes back."""
        return EPOCH_MS + self._clock.now_us // 1000 + self.offset_ms_max
