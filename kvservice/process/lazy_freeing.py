"""Runs lazy free (keyspace/lazy_free) between the turns of the event loop, and returns the memory to the system.

The *overhead* is by how much the process exceeds its data. It grows when values are deleted, and when they are replaced
while a snapshot, a digest or a long reply holds the old ones.

Guarantees: a turn frees for about a millisecond, and for longer only while the queue keeps growing.
Leaves to the caller: calling ``begin`` ten times a second.
"""

from __future__ import annotations

from collections.abc import Callable
from math import inf
from time import monotonic
from typing import Final

from kvservice.keyspace.lazy_free import LongValues, free_slice, has_pending_frees
from kvservice.keyspace.work_factor import WorkFactor
from kvservice.observability import allocator
from kvservice.observability.free_pools import STEP_BYTES, FreePools
from kvservice.state_machine.machine import Machine
from persistence.portable import resident_bytes

SLICE_KEYS: Final = 5000
"""Keys of a flushed database that are freed in one slice: about 1 ms."""
SLICE_BYTES: Final = 8 * 1024 * 1024
"""A slice also frees at most this much memory: returning the pages of large values to the system takes a few ms."""
SLICES_MAX: Final = 32
"""In one turn."""
PAUSE_SECONDS: Final = 0.004
EXCESS_BYTES: Final = 32 * 1024 * 1024
EXCESS_SHARE: Final = 8
"""Free pages are returned once the overhead has grown by that many bytes, and by an eighth of the data."""
ROUND_SECONDS_MIN: Final = 30
"""That happens at most this often, because large writes need the same pages again at once."""
SHRUNK_BYTES: Final = 4 * 1024 * 1024
SHRUNK_SHARE: Final = 4
SHRUNK_SECONDS: Final = 1
"""They are also returned once the data has been smaller by that many bytes, and by a quarter, for that long."""
STEPWISE_BYTES: Final = 256 * 1024 * 1024
"""With a larger overhead, free pages are returned in steps. At once, a gibibyte takes over 100 ms."""
RETRY_SECONDS_MAX: Final = 1024
"""A digest or a long reply may still hold the old values. Until half of the growth is gone, free pages are returned
again after 1, 2, 4 and up to this many seconds. Fragmented pages never become free.
"""


class LazyFreeing:
    """Frees what the databases of one node have dropped."""

    def __init__(self, machine: Machine, after: Callable[[float, Callable[[], None]], object]) -> None:
        self._machine = machine
        self._databases = machine.databases
        self._after = after
        self._long_values = LongValues()
        self._gaps = allocator.LargeGaps()
        self._slices = WorkFactor(SLICES_MAX)
        self._is_running = False
        self._least_overhead_bytes = inf
        """The overhead is resident memory minus the size of the data. Its growth is measured from this minimum."""
        self._goal_bytes = inf
        """Free pages are returned to the system repeatedly, until the overhead has fallen to this."""
        self._retry_seconds = 0
        self._round_at_s = self._retry_at_s = 0.0
        self._peak_bytes = 0
        """The largest size of the data since it last counted as shrunk."""
        self._near_peak_s = 0.0
        self._pools = FreePools()
        self._is_taking_pools = False
        self._highest_bytes = 0
        """The largest size that the data has ever had."""

    def begin(self) -> None:
        """Start freeing if anything is waiting, or if the process has pages that its data no longer needs."""
        if self._is_running:
            return
        if self._is_return_due() or any(map(has_pending_frees, self._databases)):
            self._turn()
        elif self._room_for_pools < 0:
            self._adjust_pools()

    @property
    def _room_for_pools(self) -> int:
        """Pools are held only for what the data has lost, so that all are in use again when it is as large as ever."""
        return max(0, self._highest_bytes - self._used_bytes) - self._pools.held_bytes

    @property
    def _used_bytes(self) -> int:
        return sum([db.bytes_used for db in self._databases])

    def _is_return_due(self) -> bool:
        used_bytes, now_s = self._used_bytes, monotonic()
        overhead_bytes = resident_bytes() - used_bytes
        self._least_overhead_bytes = min(self._least_overhead_bytes, overhead_bytes)
        self._peak_bytes = max(self._peak_bytes, used_bytes)
        self._highest_bytes = max(self._highest_bytes, used_bytes)
        if self._peak_bytes - used_bytes < max(SHRUNK_BYTES, self._peak_bytes // SHRUNK_SHARE):
            self._near_peak_s = now_s
        # A running snapshot keeps the old values, so their pages are free only after it.
        if self._machine.snapshot is not None:
            return False
        if now_s - self._near_peak_s >= SHRUNK_SECONDS:
            self._peak_bytes, self._is_taking_pools = used_bytes, True
            return True
        growth_bytes = overhead_bytes - self._least_overhead_bytes
        if growth_bytes > max(EXCESS_BYTES, used_bytes // EXCESS_SHARE) and now_s >= self._round_at_s:
            self._least_overhead_bytes, self._goal_bytes = overhead_bytes, overhead_bytes - growth_bytes / 2
            self._round_at_s = now_s + ROUND_SECONDS_MIN
            self._retry_after(1)
            return True
        if not 0 < self._retry_seconds <= RETRY_SECONDS_MAX or now_s < self._retry_at_s:
            return False
        is_still_large = overhead_bytes > self._goal_bytes
        self._retry_after(2 * self._retry_seconds if is_still_large else 0)
        return is_still_large

    def _retry_after(self, seconds: int) -> None:
        self._retry_seconds, self._retry_at_s = seconds, monotonic() + seconds

    def _turn(self) -> None:
        self._is_running = False  # after an exception, the next tick begins anew
        waiting = list(filter(has_pending_frees, self._databases))
        if waiting:
            allocator.keep_top(True)
            keys = min(SLICE_KEYS, SLICE_BYTES // (max(db.retired_key_bytes for db in waiting) + 1) + 1)
            for _ in range(self._slices.for_backlog(sum(len(db.dropped) + len(db.retired) for db in waiting))):
                free_slice(waiting, keys, self._long_values)
        else:
            self._slices.reset()
            self._return_pages()
        if waiting or self._gaps or len(self._long_values):
            self._is_running = True
            self._after(PAUSE_SECONDS, self._turn)
        else:
            allocator.keep_top(False)
            self._adjust_pools()

    def _adjust_pools(self) -> None:
        self._is_running = False
        room_bytes = self._room_for_pools
        self._is_taking_pools = self._is_taking_pools and room_bytes >= STEP_BYTES and self._pools.take()
        if room_bytes < 0:
            self._pools.release()
        if self._is_taking_pools or room_bytes < 0:
            self._is_running = True
            self._after(PAUSE_SECONDS, self._adjust_pools)

    def _return_pages(self) -> None:
        if len(self._long_values):
            self._long_values.free_region()
        elif self._gaps or resident_bytes() - self._used_bytes > STEPWISE_BYTES:
            self._gaps.step()
        if not self._gaps:
            allocator.give_back()
