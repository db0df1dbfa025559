"""Decides whether the disk is fast enough for the event loop to write a log frame itself.

Handing a frame to a thread and being notified of the result costs two wake-ups, which is more than a write to a fast
disk. But no client is served while the loop waits for a slow one.

Guarantees: a stalling disk blocks the loop once. The thread then does the writes until enough of them were fast again;
the longer the stall, the more that takes.
Leaves to the caller: reporting every write, whichever thread made it.

States: slow → fast, when fast writes have offset the slow ones; fast → slow, when slow ones add up.
"""

from typing import Final

QUICK_SECONDS: Final = 0.0005
"""A write and its sync count as fast below this. Good disks take a third of it."""
MADE_UP_SECONDS: Final = 0.002
"""Each fast write offsets this much of slow ones. On a busy machine some writes are slow even on a fast disk."""
SLOW_SECONDS_MAX: Final = 0.01
"""The disk counts as slow once slow writes add up to this."""
SLOW_SECONDS_KEPT: Final = 2.0
"""The cap on the total, so that a thousand fast writes offset any stall."""


class DiskPace:
    """Tracks how fast the log's recent writes were.

    slow_seconds: the total duration of slow writes, less what fast ones have offset.
    """

    def __init__(self) -> None:
        self.slow_seconds = 2 * SLOW_SECONDS_MAX
        """Starts above the limit, so the disk counts as slow until it has proved fast."""
        self.is_quick = False
        """Whether the loop may wait for the next write."""

    def note(self, seconds: float) -> None:
        """Record the duration of a write. Hot path."""
        if seconds >= QUICK_SECONDS:
            self.slow_seconds = min(self.slow_seconds + seconds, SLOW_SECONDS_KEPT)
        elif self.slow_seconds:
            self.slow_seconds = max(self.slow_seconds - MADE_UP_SECONDS, 0.0)
        self.is_quick = self.slow_seconds < SLOW_SECONDS_MAX
