"""Returns the pages of the free pools in Python's allocator for small objects.

Python returns only whole arenas of 1 MiB, and one object that was made while the keys were loaded keeps its arena. So
this allocates the free pools itself, discards their pages, and holds them until they are needed again. The first page
of each pool has its header, and stays.

Guarantees: discards only pages that no other allocation has a part of. Does nothing without the GNU C library.
Leaves to the caller: calling ``release`` when the data grows, because nothing else can use a pool that is held.
Reference: Objects/obmalloc.c of CPython.
"""

from __future__ import annotations

import ctypes
import mmap
from array import array
from collections.abc import Iterator
from itertools import chain
from typing import Final

from persistence.portable import resident_bytes

BLOCK_BYTES: Final = 480
"""Large blocks that leave little of a pool unused, so that less than a block lies between those of two pools."""
STEP_BLOCKS: Final = 1024
"""One or two milliseconds of work."""
STEP_BYTES: Final = STEP_BLOCKS * BLOCK_BYTES
ARENA_STEPS: Final = 3
"""The pools of an arena come in any order within about so many steps, and a pool's last page needs the next pool."""
IDLE_STEPS_MAX: Final = 4
"""So many steps in a row without a gain end the search. Fewer may have met the untouched part of an arena."""

_library: Final = ctypes.CDLL(None)
_allocate: Final = ctypes.PYFUNCTYPE(ctypes.c_size_t, ctypes.c_size_t)(("PyMem_Malloc", ctypes.pythonapi))
_free: Final = ctypes.PYFUNCTYPE(None, ctypes.c_size_t)(("PyMem_Free", ctypes.pythonapi))
_advise: Final = ctypes.PYFUNCTYPE(ctypes.c_int, ctypes.c_size_t, ctypes.c_size_t, ctypes.c_int)(("madvise", _library))


class FreePools:
    """The pools that are held without their pages."""

    def __init__(self) -> None:
        self._steps: list[array[int]] = []
        self._idle_steps = 0

    @property
    def held_bytes(self) -> int:
        """Their size, with the pages that stay."""
        return len(self._steps) * STEP_BYTES

    def take(self) -> bool:
        """Take some free pools and discard their pages; return False if no more are resident."""
        if not hasattr(_library, "malloc_trim"):
            return False
        before = resident_bytes()
        blocks = array("Q", filter(None, map(_allocate, [BLOCK_BYTES] * STEP_BLOCKS)))
        is_fresh = resident_bytes() - before > STEP_BYTES // 2
        self._steps.append(blocks)
        spans = [*_own_pages(sorted(chain.from_iterable(self._steps[-ARENA_STEPS:])))]
        for start, end in spans:
            _advise(start, end - start, mmap.MADV_DONTNEED)
        self._idle_steps = self._idle_steps + 1 if is_fresh or not spans else 0
        if self._idle_steps < IDLE_STEPS_MAX:
            return True
        while self._idle_steps:
            self.release()
        return False

    def release(self) -> None:
        """Give the pools of one step back to the allocator."""
        self._idle_steps = max(0, self._idle_steps - 1)
        for block in self._steps.pop():
            _free(block)


def _own_pages(blocks: list[int]) -> Iterator[tuple[int, int]]:
    """Yield the start and end of the pages that hold nothing but these blocks, which are sorted."""
    first = 0
    for at, block in enumerate(blocks, 1):
        end = block + BLOCK_BYTES
        gap = blocks[at] - end if at < len(blocks) else BLOCK_BYTES
        if gap == 0:
            continue
        # A gap that is too short for a block has no object: only the unused end of a pool, and the next one's header.
        if gap < BLOCK_BYTES:
            end += gap
        start, end = blocks[first] + -blocks[first] % mmap.PAGESIZE, end - end % mmap.PAGESIZE
        if start < end:
            yield start, end
        first = at
