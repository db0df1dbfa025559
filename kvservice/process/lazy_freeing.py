"""Runs lazy free (keyspace/lazy_free) between the turns of the event loop, and returns the memory to the system.

Guarantees: a turn frees for about a millisecond, and for longer only while the queue keeps growing.
Leaves to the caller: calling ``begin`` ten times a second.
"""

from __future__ import annotations

from collections.abc import Callable
from time import monotonic
from typing import Final

from kvservice.keyspace.lazy_free import LongValues, free_slice, has_pending_frees
from kvservice.keyspace.work_factor import WorkFactor
from kvservice.observability import allocator
from kvservice.state_machine.machine import Machine
from persistence.portable import resident_bytes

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
RETRY_SECONDS_MAX: Final = 1024
"""A digest or a long reply may still hold deleted values. While the process has not shrunk by half as much as the data,
free pages are returned again after 1, 2, 4 and up to this many seconds. Fragmented pages never become free.
"""


def _overhead_bytes(used_bytes: int) -> int:
    """Return by how much the process exceeds its data; 0 if no file descriptor is free to find that out."""
    try:
        return resident_bytes() - used_bytes
    except OSError:
        return 0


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
        self._overhead_bytes = _overhead_bytes(0)
        """By how much the process exceeded the data at that peak."""
        self._overhead_bytes_max = self._retry_seconds = 0
        self._retry_at_s = 0.0

    def begin(self) -> None:
        """Start freeing if anything is waiting, or if many values have been deleted one by one."""
        used_bytes = sum([db.bytes_used for db in self._databases])
        if used_bytes > self._peak_bytes:
            self._peak_bytes, self._overhead_bytes = used_bytes, _overhead_bytes(used_bytes)
        has_shrunk = self._peak_bytes - used_bytes > max(SHRUNK_BYTES, self._peak_bytes // SHRUNK_SHARE)
        # A running snapshot keeps the deleted values, so their pages are free only after it.
        has_shrunk &= self._machine.snapshot is None
        if self._is_running:
            return
        if has_shrunk:
            self._overhead_bytes_max = self._overhead_bytes + (self._peak_bytes - used_bytes) // 2
            self._peak_bytes = used_bytes
            self._retry_after(1)
        if has_shrunk or any(map(has_pending_frees, self._databases)) or self._is_retry_due(used_bytes):
            self._is_running = True
            self._turn()

    def _is_retry_due(self, used_bytes: int) -> bool:
        if not 0 < self._retry_seconds <= RETRY_SECONDS_MAX or monotonic() < self._retry_at_s:
            return False
        is_still_large = _overhead_bytes(used_bytes) > self._overhead_bytes_max
        self._retry_after(2 * self._retry_seconds if is_still_large else 0)
        return is_still_large

    def _retry_after(self, seconds: int) -> None:
        self._retry_seconds, self._retry_at_s = seconds, monotonic() + seconds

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
