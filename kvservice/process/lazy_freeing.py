"""Runs lazy free (keyspace/lazy_free) between the turns of the event loop, and returns the memory to the system.

Guarantees: a turn frees for about a millisecond, and for longer only while the queue keeps growing.
Leaves to the caller: calling ``begin`` ten times a second.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from kvservice.keyspace.lazy_free import LongValues, free_slice, has_pending_frees
from kvservice.keyspace.work_factor import WorkFactor
from kvservice.observability import allocator
from kvservice.state_machine.machine import Machine

SLICE_KEYS: Final = 5000
"""Keys of a flushed database that are freed in one slice: about 1 ms."""
SLICE_BYTES: Final = 8 * 1024 * 1024
"""A slice also frees at most this much memory: returning the pages of large values to the system takes a few ms."""
SLICES_MAX: Final = 32
"""In one turn."""
PAUSE_SECONDS: Final = 0.004
SHRUNK_BYTES: Final = 32 * 1024 * 1024
SHRUNK_SHARE: Final = 8
"""Free pages are returned once the data has shrunk by that many bytes, and by an eighth."""


class LazyFreeing:
    """Frees what the databases of one node have dropped."""

    def __init__(self, machine: Machine, after: Callable[[float, Callable[[], None]], object]) -> None:
        self._machine = machine
        self._databases = machine.databases
        self._after = after
        self._long_values = LongValues()
        self._slices = WorkFactor(SLICES_MAX)
        self._is_running = False
        self._peak_bytes = 0
        """The largest size of the data since free pages were last returned."""

    def begin(self) -> None:
        """Start freeing if anything is waiting, or if many values have been deleted one by one."""
        used_bytes = sum([db.bytes_used for db in self._databases])
        self._peak_bytes = max(self._peak_bytes, used_bytes)
        has_shrunk = self._peak_bytes - used_bytes > max(SHRUNK_BYTES, self._peak_bytes // SHRUNK_SHARE)
        # A running snapshot keeps the deleted values, so their pages are free only after it.
        has_shrunk &= self._machine.snapshot is None
        if not self._is_running and (has_shrunk or any(map(has_pending_frees, self._databases))):
            self._peak_bytes = used_bytes if has_shrunk else self._peak_bytes
            self._is_running = True
            self._turn()

    def _turn(self) -> None:
        waiting = list(filter(has_pending_frees, self._databases))
        if waiting:
            keys = min(SLICE_KEYS, SLICE_BYTES // (max(db.retired_key_bytes for db in waiting) + 1) + 1)
            for _ in range(self._slices.for_backlog(sum(len(db.dropped) + len(db.retired) for db in waiting))):
                free_slice(waiting, keys, self._long_values)
        else:
            self._slices.reset()
            self._long_values.free_region()
            allocator.give_back()
            self._is_running = len(self._long_values) > 0
        if self._is_running:
            self._after(PAUSE_SECONDS, self._turn)
