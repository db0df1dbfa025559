"""Lets background work keep up with the writes that cause it.

Such work runs in short steps, so that clients hardly notice it. But between two steps, clients can write far more than
one step cleans up. The steps therefore grow for as long as the backlog does, which in the end slows the writers.

Guarantees: a backlog that only shrinks, such as a million keys that expire together, is cleared in steps of the usual
size.
Leaves to the caller: a measure of the backlog that only writes increase, and calling ``reset`` when it is cleared.
"""

from __future__ import annotations


class WorkFactor:
    """How many times its usual work the next step of one job does.

    The factor stays below ``factor_max``, unless clients write more between two steps than such a step cleans up.
    ``usual_work`` is how many writes a step of the usual size cleans up after.
    """

    def __init__(self, factor_max: int, usual_work: int = 1) -> None:
        self._factor_max = factor_max
        self._usual_work = usual_work
        self._factor = 1
        self._highest: int | None = None
        """The largest backlog since it was last cleared."""
        self._writes = 0

    def for_backlog(self, backlog: int, writes: int = 0) -> int:
        """Return the factor for the next step. It doubles whenever the backlog is larger than it has been.

        ``writes`` is a running count of the writes that can add to the backlog.
        """
        written, self._writes = writes - self._writes, writes
        if self._highest is None:
            self._highest = backlog
        elif backlog > self._highest:
            self._highest = backlog
            self._factor *= 2
        self._factor = min(self._factor, max(self._factor_max, 2 * written // self._usual_work))
        return self._factor

    def reset(self) -> None:
        """Go back to steps of the usual size."""
        self._factor, self._highest = 1, None
