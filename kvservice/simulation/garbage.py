"""Schedules Python's garbage collection by the number of simulated process starts instead of by allocations.

Each simulated process creates tens of thousands of objects that live as long as it does, and scanning them repeatedly
costs 5 % of a run. `Process.end` frees most of a process's memory; the reference cycles are collected here.

Guarantees: inside `collecting_rarely`, only `Garbage.after` collects. Afterwards the previous setting is restored.
Leaves to the caller: reporting the number of process starts from time to time.
"""

from __future__ import annotations

import gc
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

STARTS_MAX: Final = 100
"""Process starts between collections. They leave about 30 MiB, and collecting takes 1 % of their run time."""


@contextmanager
def collecting_rarely() -> Iterator[None]:
    """Disable automatic garbage collection for the duration of the block."""
    was_enabled = gc.isenabled()
    gc.disable()
    try:
        yield
    finally:
        if was_enabled:
            gc.enable()


class Garbage:
    """Triggers the collections of one run."""

    def __init__(self) -> None:
        self._collected = 0
        """The number of process starts at the last collection."""

    def after(self, lives: int) -> None:
        """Collect if enough processes have started since the last collection; ``lives`` is the run's total."""
        if lives - self._collected >= STARTS_MAX and not gc.isenabled():
            self._collected = lives
            gc.collect()
