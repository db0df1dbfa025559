"""Configures the C allocator to return freed memory to the system.

By default glibc changes its thresholds as it goes. A block above the mmap threshold gets fresh pages, and filling those
costs more than the copy itself: with a threshold below the size of a log entry, writes of 100 KB take twice the
processor time. Smaller blocks are on the heap, whose gaps are returned only by ``give_back`` (process/lazy_freeing).

Guarantees: harmless where the C library has no such settings, as in musl.
Reference: mallopt(3), malloc_trim(3).
"""

from __future__ import annotations

import ctypes
from typing import Final

OWN_PAGES_BYTES: Final = 8 * 1024 * 1024
"""The mmap threshold."""
KEPT_BYTES: Final = 16 * 1024 * 1024
"""The trim threshold: free memory at the top of the heap that is kept for reuse."""
M_TRIM_THRESHOLD: Final = -1
M_MMAP_THRESHOLD: Final = -3

_library: Final = ctypes.CDLL(None)


def fix_thresholds() -> None:
    """Keep the allocator from changing its thresholds; call at the start of the process."""
    if hasattr(_library, "mallopt"):
        _library.mallopt(M_MMAP_THRESHOLD, OWN_PAGES_BYTES)
        _library.mallopt(M_TRIM_THRESHOLD, KEPT_BYTES)


def give_back() -> None:
    """Return all free pages to the system; some ms for each 100 MiB of them."""
    if hasattr(_library, "malloc_trim"):
        _library.malloc_trim(0)
