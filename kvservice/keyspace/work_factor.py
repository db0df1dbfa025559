"""Lets background work keep up with the writes that cause it.

Such work runs in short steps, so that clients hardly notice it. But between two steps, clients can write far more than
one step cleans up. The steps therefore grow for as long as the backlog does, which in the end slows the writers.

Guarantees: a backlog that only shrinks, such as a million keys that expire together, is cleared in steps of the usual
size.
Leaves to the caller: a measure of the backlog that only writes increase, and calling ``reset`` when it is cleared.
"""

from __future__ import annotations


class WorkFactor:
    """How many times its usual work the next step of one job does."""

    def __init__(self, factor_max: int) -> None:
        self._factor_max = factor_max
        self._factor = 1
        self._highest: int | None = None
        """The largest backlog since it was last cleared."""

    def for_backlog(self, backlog: int) -> int:
        """Return the factor for the next step. It doubles whenever the backlog is larger than it has been."""
        if self._highest is None:
            self._highest = backlog
        elif backlog > self._highest:
            self._highest = backlog
            self._factor = min(2 * self._factor, self._factor_max)
        return self._factor

    def reset(self) -> None:
        """Go back to steps of the usual size."""
        self._factor, self._highest = 1, None
