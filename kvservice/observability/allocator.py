"""Configures the C allocator to return freed memory to the system.

By default glibc raises its mmap threshold each time a large block is freed, up to 32 MiB. Values of a few MB are then
allocated on the heap, and the gaps that they leave are never returned.

Guarantees: harmless where the C library has no such settings (musl, macOS).
Reference: mallopt(3), malloc_trim(3).
"""

from __future__ import annotations

import ctypes
from typing import Final

OWN_PAGES_BYTES: Final = 512 * 1024
"""The mmap threshold: twice the size of one socket read, so that read buffers stay on the heap."""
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
