"""Garbage collector settings for a process that holds millions of keys.

The containers of the keyspace cannot form reference cycles, and are hidden from the collector (structures/untracked).
The other long-lived objects are frozen, so that a full collection stays short.

Each grpc.aio call leaves a cycle behind: a self-referencing closure in its handler lookup. So the young generation is
kept small. With a threshold of 50,000, collecting those cycles takes 27 to 110 ms, on all nodes at once.
"""

from __future__ import annotations

import gc
from typing import Final

YOUNG_THRESHOLD: Final = 4_000
"""Allocations between young collections. A lower value would needlessly scan the thousands of short lists of one
event-loop turn. At this value, collecting the cycles of gRPC calls takes a few ms.
"""
MIDDLE_THRESHOLD: Final = 20
"""Young collections between two collections of the middle generation."""
FULL_THRESHOLD: Final = 100
"""Middle collections between two full ones."""
NEVER: Final = 2**31 - 1


def suspend() -> None:
    """Disable collection while a data set is loaded, since none of it is garbage."""
    gc.disable()


def settle() -> None:
    """Leave everything that is alive now out of later collections; call when start-up is over."""
    gc.freeze()
    gc.set_threshold(YOUNG_THRESHOLD, MIDDLE_THRESHOLD, FULL_THRESHOLD)
    gc.enable()


def allow_full(is_allowed: bool) -> None:
    """Allow or postpone full collections. One would traverse the whole of a long reply that is being built."""
    gc.set_threshold(YOUNG_THRESHOLD, MIDDLE_THRESHOLD, FULL_THRESHOLD if is_allowed else NEVER)
