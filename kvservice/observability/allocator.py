"""Configures the C allocator to return freed memory to the system.

By default glibc changes its thresholds as it goes. A block above the mmap threshold gets fresh pages, and filling those
costs more than the copy itself: with a threshold below the size of a log entry, writes of 100 KB take twice the
processor time. Smaller blocks are on the heap, whose gaps are returned only by ``give_back`` (process/lazy_freeing).

Guarantees: harmless where the C library has no such settings, as in musl.
Reference: mallopt(3), malloc_trim(3).
"""

from __future__ import annotations

import ctypes
import mmap
import resource
from collections.abc import Callable
from typing import Any, Final

OWN_PAGES_BYTES: Final = 8 * 1024 * 1024
"""The mmap threshold."""
KEPT_BYTES: Final = 16 * 1024 * 1024
"""The trim threshold: free memory at the top of the heap that is kept for reuse."""
NEVER_TRIMMED: Final = -1
BLOCK_BYTES: Final = OWN_PAGES_BYTES // 2
BLOCKS_A_STEP: Final = 4
"""Returning their pages takes about 3 ms."""
M_TRIM_THRESHOLD: Final = -1
M_MMAP_THRESHOLD: Final = -3

_library: Final = ctypes.CDLL(None)


def fix_thresholds() -> None:
    """Keep the allocator from changing its thresholds; call at the start of the process."""
    if hasattr(_library, "mallopt"):
        _library.mallopt(M_MMAP_THRESHOLD, OWN_PAGES_BYTES)
        _library.mallopt(M_TRIM_THRESHOLD, KEPT_BYTES)


def keep_top(is_kept: bool) -> None:
    """Suspend or resume the trim threshold. With it, the last ``free`` of many can return a gibibyte at once."""
    if hasattr(_library, "mallopt"):
        _library.mallopt(M_TRIM_THRESHOLD, NEVER_TRIMMED if is_kept else KEPT_BYTES)


def give_back() -> None:
    """Return all free pages to the system; some ms for each 100 MiB of them."""
    if hasattr(_library, "malloc_trim"):
        _library.malloc_trim(0)


class LargeGaps:
    """Returns the pages of the heap's large gaps in steps, so that little is left for ``give_back``.

    The C library can only return all of them at once. So this allocates blocks until the heap has to grow, discards
    their pages, and frees them again.
    """

    def __init__(self) -> None:
        self._blocks: list[int] = []

    def __bool__(self) -> bool:
        """Whether steps are left."""
        return bool(self._blocks)

    def step(self) -> None:
        """Begin or continue to return pages."""
        if not hasattr(_library, "malloc_trim"):
            return
        # No gap is larger than the process has ever been. This ends the steps if the heap grows without ``sbrk``.
        blocks_max = resource.getrusage(resource.RUSAGE_SELF).ru_maxrss * 1024 // BLOCK_BYTES
        malloc, sbrk = _function("malloc", ctypes.c_size_t), _function("sbrk", ctypes.c_ssize_t)
        madvise = _function("madvise", ctypes.c_void_p, ctypes.c_size_t, ctypes.c_int)
        for _ in range(BLOCKS_A_STEP):
            heap_end, block = sbrk(0), malloc(BLOCK_BYTES)
            if block:
                self._blocks.append(block)
            if not block or sbrk(0) != heap_end or len(self._blocks) > blocks_max:
                self._free()
                return
            # Only whole pages inside the block: the library keeps its own data on both sides.
            madvise(block + -block % mmap.PAGESIZE, BLOCK_BYTES - mmap.PAGESIZE, mmap.MADV_DONTNEED)

    def _free(self) -> None:
        free = _function("free", ctypes.c_void_p)
        while self._blocks:
            free(self._blocks.pop())


def _function(name: str, *argument_types: Any) -> Callable[..., Any]:
    return ctypes.CFUNCTYPE(ctypes.c_void_p, *argument_types)((name, _library))
