"""Returns the pages of the free pools in Python's allocator for small objects.

Python returns only whole arenas of 1 MiB, and one object that was made while the keys were loaded keeps its arena. A
hash has the size of a float or an int, so the few hundred numbers of the statistics and of Python's free lists keep
nearly all arenas. So this allocates the free pools itself, discards their pages, and holds them until they are needed
again.

The first page of a pool has its header. Nothing links to a full pool, and the allocator needs its header only to free
one of its blocks. So the header of a pool that is held whole is copied, and put back before that. Meanwhile
``sys.getallocatedblocks`` leaves the pool out.

Guarantees: discards only pages that no other allocation has a part of. Does nothing without the GNU C library.
Leaves to the caller: calling ``release`` when the data grows, because nothing else can use a pool that is held.
Reference: Objects/obmalloc.c and Include/internal/pycore_obmalloc.h of CPython.
"""

from __future__ import annotations

import ctypes
import mmap
import struct
import sys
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

POOL_BYTES: Final = 16 * 1024
POOL_HEADER: Final = struct.Struct("=I4xQ20xI4xI")
"""Of ``pool_header``: the count of blocks in use, the first free block, the size class, and the last offset."""
POOL_BLOCKS: Final = (POOL_BYTES - POOL_HEADER.size) // BLOCK_BYTES
FULL_POOL: Final = (POOL_BLOCKS, 0, BLOCK_BYTES // 16 - 1, POOL_BYTES - BLOCK_BYTES)
CAN_DISCARD_HEADERS: Final = sys.version_info[:2] == (3, 15) and mmap.PAGESIZE <= POOL_BYTES
"""Before adding a version, check in its source that nothing links to a full pool or writes to its header."""

_library: Final = ctypes.CDLL(None)
_allocate: Final = ctypes.PYFUNCTYPE(ctypes.c_size_t, ctypes.c_size_t)(("PyMem_Malloc", ctypes.pythonapi))
_free: Final = ctypes.PYFUNCTYPE(None, ctypes.c_size_t)(("PyMem_Free", ctypes.pythonapi))
_advise: Final = ctypes.PYFUNCTYPE(ctypes.c_int, ctypes.c_size_t, ctypes.c_size_t, ctypes.c_int)(("madvise", _library))


class FreePools:
    """The pools that are held without their pages."""

    def __init__(self) -> None:
        self._steps: list[tuple[array[int], dict[int, bytes]]] = []
        """The blocks of each step, and the headers that it has discarded. No later step has a block of those pools."""
        self._idle_steps = 0

    @property
    def held_bytes(self) -> int:
        """Their size, with any pages that stay."""
        return len(self._steps) * STEP_BYTES

    def take(self) -> bool:
        """Take some free pools and discard their pages; return False if no more are resident."""
        if not hasattr(_library, "malloc_trim"):
            return False
        before = resident_bytes()
        blocks = array("Q", filter(None, map(_allocate, [BLOCK_BYTES] * STEP_BLOCKS)))
        is_fresh = resident_bytes() - before > STEP_BYTES // 2
        recent = sorted(chain(blocks, *[earlier for earlier, _ in self._steps[1 - ARENA_STEPS :]]))
        spans, headers = [*_own_pages(recent)], dict(_own_headers(recent))
        self._steps.append((blocks, headers))
        for start, end in spans:
            _advise(start, end - start, mmap.MADV_DONTNEED)
        for pool in headers:
            _advise(pool, mmap.PAGESIZE, mmap.MADV_DONTNEED)
        self._idle_steps = self._idle_steps + 1 if is_fresh or not spans else 0
        if self._idle_steps < IDLE_STEPS_MAX:
            return True
        while self._idle_steps:
            self.release()
        return False

    def release(self) -> None:
        """Give the pools of one step back to the allocator."""
        self._idle_steps = max(0, self._idle_steps - 1)
        blocks, headers = self._steps.pop()
        for pool, header in headers.items():
            ctypes.memmove(pool, header, len(header))
        for block in blocks:
            _free(block)


def _own_headers(blocks: list[int]) -> Iterator[tuple[int, bytes]]:
    """Yield the address and header of the pools that hold nothing but these blocks, which are sorted."""
    if not CAN_DISCARD_HEADERS:
        return
    for first, last in zip(blocks, blocks[POOL_BLOCKS - 1 :], strict=False):
        if first % POOL_BYTES == POOL_HEADER.size and last - first == (POOL_BLOCKS - 1) * BLOCK_BYTES:
            pool = first - POOL_HEADER.size
            header = ctypes.string_at(pool, POOL_HEADER.size)
            # This rules out another allocator's memory, and a header that is discarded already.
            if POOL_HEADER.unpack(header) == FULL_POOL:
                yield pool, header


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
