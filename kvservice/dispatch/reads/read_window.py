"""Decides how long the leader delays a ReadIndex round in order to batch more reads into it.

A round costs the leader as much as a dozen reads, however many share it. Clients that were just answered are about to
send their next read. A round that starts at once misses them, and from then on each round serves half of the clients
while the other half waits. So the next round is delayed until most of them are back. If a delay gains few reads, as
with clients that pause between reads, the following rounds are not delayed.

States: closed → open (a round was answered) → closed (most clients are back, time is up, or the reads go with a write).

Guarantees: no read waits longer than WINDOW_SECONDS for others; a single client never waits.
Leaves to the caller: running at most one round at a time.

The window puts more reads into each round, which lowers the CPU time per read for clients that do not pipeline.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

WINDOW_SECONDS: Final = 0.002
"""50 clients on the same machine are back after 1 ms."""
STRAGGLERS: Final = 1 / 8
"""The share of the clients that the round does not wait for."""
ROUNDS_OFF_MAX: Final = 64
"""After a useless window, one round goes without a window, then two, then four, up to this many."""


class ReadWindow:
    """The delay of the next ReadIndex round."""

    __slots__ = ("_answered", "_call_later", "_number", "_off", "_off_next", "_on_closed", "_others", "enough")

    def __init__(self, call_later: Callable[[float, Callable[[], None]], object], on_closed: Callable[[], int]) -> None:
        # on_closed: starts a round for the waiting reads, and returns their number.
        self.enough = 0
        """The number of reads at which the round starts; 0 while the window is closed."""
        self._call_later = call_later
        self._on_closed = on_closed
        self._number = 0
        """The sequence number of the latest window, by which an outdated timer is recognised."""
        self._answered = self._others = 0
        """The reads of the previous round, and those that were waiting when it was answered."""
        self._off = self._off_next = 0

    def open(self, answered: int, others: int) -> bool:
        """Open the window after a round of ``answered`` reads, while ``others`` wait; return whether it did open."""
        if self._off:
            self._off -= 1
            return False
        if answered + others == 1:
            return False
        self.enough = answered + others - int(answered * STRAGGLERS)
        self._answered = answered
        self._others = others
        self._number += 1
        number = self._number
        self._call_later(WINDOW_SECONDS, lambda: self._time_is_up(number))
        return True

    def close(self, count: int) -> None:
        """Close the window, because a round with ``count`` reads starts."""
        if 0 < self.enough <= count:
            self._off_next = 0
        self.enough = 0

    def _time_is_up(self, number: int) -> None:
        if number != self._number or not self.enough:
            return
        self.enough = 0
        if (self._on_closed() - self._others) * 2 < self._answered:
            self._off = self._off_next = min(2 * self._off_next or 1, ROUNDS_OFF_MAX)
