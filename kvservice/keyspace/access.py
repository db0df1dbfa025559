"""How recently and how often keys were accessed, for LRU and LFU eviction, OBJECT IDLETIME and OBJECT FREQ.

Layout: an array of 32-bit cells, indexed by the CRC-32 of the key, with at least four cells per key. Two keys that
collide both look as recent as the newer one, which at worst saves a key from eviction. In return a key costs 16 to 32
bytes instead of a dict's 90, deleting a key needs no cleanup, and the table grows by doubling.
A cell holds the time of the last access in 64 ms steps, or under LFU the minute (24 bits) and Redis's counter (8 bits).
Zero means no access since tracking began.

Only the leader evicts, but followers answer reads. So the table also keeps the checksums of its latest reads, which a
follower sends to the leader (dispatch/forwarding/key_uses).

Guarantees: nothing here is replicated state: it is not in digests or snapshots, and no write depends on it.
Leaves to the caller: a clock that does not run backwards.
Reference: Redis's LFU, a logarithmic counter that drops by one per decay time; "Using Redis as an LRU cache".
"""

from __future__ import annotations

from array import array
from binascii import crc32
from collections.abc import Callable, Iterable
from typing import Final

CELLS_MIN: Final = 1024
CELLS_PER_KEY: Final = 4
STEP_BITS: Final = 6
"""A step is 64 ms: finer than Redis's one second, and 32 bits cover 8 years."""
BEFORE_MS: Final = 1 << 36
"""Step 0 lies two years before the table was created, so that RESTORE can set a long idle time."""
MINUTE_MS: Final = 60_000
LFU_START: Final = 5
"""The counter of a new key, so that it is not evicted first."""
LFU_MAX: Final = 255
RECENT_USES: Final = 4096
"""How many reads are kept for the leader. Of more, it gets the latest. state_machine/fast_path has the same number."""


def bytes_for(key_count: int) -> int:
    """Return the size of a table that has grown for so many keys."""
    return 4 << (max(CELLS_MIN, CELLS_PER_KEY * key_count) - 1).bit_length()


class AccessTable:
    """The cells of one database. ``fraction()`` is a random number in [0, 1)."""

    __slots__ = (
        "asked_ms",
        "began",
        "cells",
        "fraction",
        "is_cache",
        "lfu",
        "lfu_decay_minutes",
        "lfu_log_factor",
        "mask",
        "origin_ms",
        "recent",
    )

    def __init__(
        self,
        now_ms: int,
        *,
        lfu: bool = False,
        fraction: Callable[[], float] = lambda: 0.0,
        lfu_log_factor: int = 10,
        lfu_decay_minutes: int = 1,
    ) -> None:
        self.origin_ms = now_ms - BEFORE_MS
        """Time of step 0."""
        self.began = BEFORE_MS >> STEP_BITS
        """The step at which tracking began."""
        self.asked_ms = now_ms
        """Time of the last OBJECT IDLETIME. The table is dropped if neither that command nor the policy needs it."""
        self.is_cache = True
        """Whether the eviction policy does not need the table. Its size is then up to keyspace/read_caches."""
        self.lfu = lfu
        self.fraction = fraction
        self.lfu_log_factor = lfu_log_factor
        self.lfu_decay_minutes = lfu_decay_minutes
        self.recent = array("I", bytes(4 * (RECENT_USES + 1)))
        """A ring of the checksums of keys that were read, and then how many were put into it, up to twice its size."""
        self.clear()

    def clear(self) -> None:
        """Forget all keys, but not when tracking began."""
        self.cells = array("I", bytes(4 * CELLS_MIN))
        self.mask = CELLS_MIN - 1

    @property
    def bytes_used(self) -> int:
        """Bytes of the cells."""
        return 4 * len(self.cells)

    def is_short_of(self, key_count: int) -> bool:
        """Return whether whoever records an access has to ``reserve`` first."""
        return len(self.cells) < CELLS_PER_KEY * key_count and not self.is_cache

    def reserve(self, key_count: int) -> None:
        """Grow to four cells per key. Doubling repeats the cells, so every key keeps its data."""
        while len(self.cells) < CELLS_PER_KEY * key_count:
            self.cells *= 2
        self.mask = len(self.cells) - 1

    def touch(self, key: bytes, now_ms: int, *, is_read: bool = False) -> None:
        """Record an access to a key. Hot path while tracking."""
        checksum, recent = crc32(key), self.recent
        if is_read:
            count = recent[RECENT_USES]
            recent[count % RECENT_USES] = checksum
            recent[RECENT_USES] = count + 1 if count + 1 < 2 * RECENT_USES else RECENT_USES
        self.touch_all((checksum,), now_ms)

    def touch_all(self, checksums: Iterable[int], now_ms: int) -> None:
        """Record accesses to the keys with these CRC-32 checksums."""
        cells, mask = self.cells, self.mask
        if self.lfu:
            for checksum in checksums:
                cells[checksum & mask] = self._used(cells[checksum & mask], now_ms)
        else:
            step = (now_ms - self.origin_ms) >> STEP_BITS & 0xFFFFFFFF
            for checksum in checksums:
                cells[checksum & mask] = step

    def take_recent(self) -> array[int]:
        """Return the checksums of the keys that were read since the last call."""
        count, self.recent[RECENT_USES] = self.recent[RECENT_USES], 0
        return self.recent[: min(count, RECENT_USES)]

    def _used(self, cell: int, now_ms: int) -> int:
        minute = self._minute(now_ms)
        counter = self._decayed(cell, now_ms) if cell else LFU_START
        if cell and counter < LFU_MAX:
            odds = max(counter - LFU_START, 0) * self.lfu_log_factor + 1
            if self.fraction() * odds < 1:
                counter += 1
        return minute << 8 | counter

    def _minute(self, now_ms: int) -> int:
        # Minutes start at 1, so that a used cell is never zero.
        return ((now_ms - self.origin_ms) // MINUTE_MS + 1) & 0xFFFFFF

    def _decayed(self, cell: int, now_ms: int) -> int:
        counter = cell & 0xFF
        if not self.lfu_decay_minutes:
            return counter
        idle_minutes = (self._minute(now_ms) - (cell >> 8)) & 0xFFFFFF
        return max(0, counter - idle_minutes // self.lfu_decay_minutes)

    def idle_ms(self, key: bytes, now_ms: int) -> int:
        """Return a key's idle time; a lower bound if the key was not accessed since tracking began."""
        assert not self.lfu
        steps = self.cells[crc32(key) & self.mask] or self.began
        return max(0, now_ms - self.origin_ms - (steps << STEP_BITS))

    def frequency(self, key: bytes, now_ms: int) -> int:
        """Return Redis's logarithmic access counter, 0..255, decayed to now."""
        assert self.lfu
        cell = self.cells[crc32(key) & self.mask]
        return self._decayed(cell, now_ms) if cell else LFU_START

    def set_idle(self, key: bytes, idle_ms: int, now_ms: int) -> None:
        """Set a key's idle time, for RESTORE … IDLETIME."""
        if not self.lfu:
            steps = (now_ms - idle_ms - self.origin_ms) >> STEP_BITS
            self.cells[crc32(key) & self.mask] = max(1, steps) & 0xFFFFFFFF

    def set_frequency(self, key: bytes, counter: int, now_ms: int) -> None:
        """Set a key's counter, for RESTORE … FREQ."""
        if self.lfu:
            self.cells[crc32(key) & self.mask] = self._minute(now_ms) << 8 | counter
