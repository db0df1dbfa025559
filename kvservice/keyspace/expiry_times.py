"""The expiry times of one slot: a mapping from keys to times in ms that also finds its earliest ones.

This is the Python fallback of keyspace/expiry_times_compiled, which needs a quarter of the memory. Callers may use only
the methods that both have: those defined here, and ``len``, ``in``, ``[]``, ``==``, ``iter``, ``reversed``, ``get``,
``pop``, ``keys``, ``values`` and ``items``.

Guarantees: finding expired keys does not search all keys of a large slot. Setting the time of a key that is there keeps
the old key object.
Leaves to the caller: not depending on the order of the keys, which differs between nodes.
"""

from __future__ import annotations

from collections.abc import Iterable
from heapq import heapify, heappop, heappush
from itertools import islice
from typing import TYPE_CHECKING, Final

from kvservice.structures.untracked import untracked
from persistence.compiled import load

NEVER_MS: Final = (1 << 63) - 1
SEARCHED_KEYS_MAX: Final = 1024
"""Up to this size, all keys are searched. That takes 30 us."""
INT_BYTES: Final = 32
HEAP_ENTRY_BYTES: Final = 72


class DictExpiryTimes(dict[bytes, int]):
    """A dict, and for a large slot a heap of (time, key) from which outdated entries are removed lazily."""

    __slots__ = ("_heap",)

    def __init__(self) -> None:
        self._heap: list[tuple[int, bytes]] = []
        untracked(self)

    def __setitem__(self, key: bytes, time_ms: int) -> None:
        dict.__setitem__(self, key, time_ms)
        if 0 < len(self._heap) <= 2 * len(self):
            heappush(self._heap, (time_ms, key))
        elif self._heap or len(self) > SEARCHED_KEYS_MAX:
            self._rebuild()

    def __sizeof__(self) -> int:
        return dict.__sizeof__(self) + INT_BYTES * len(self) + HEAP_ENTRY_BYTES * len(self._heap)

    def load(self, keys: Iterable[bytes], times: list[int | None]) -> None:
        """Set the time of each key, except where it is None."""
        loaded = {key: time_ms for key, time_ms in zip(keys, times, strict=True) if time_ms is not None}
        if len(self) + len(loaded) <= SEARCHED_KEYS_MAX and not self._heap:
            self.update(loaded)
        else:
            for key, time_ms in loaded.items():
                self[key] = time_ms

    def copy(self) -> DictExpiryTimes:
        """Return a compact copy."""
        copy = DictExpiryTimes()
        copy.update(self)
        return copy

    def free(self, keys: int) -> None:
        """Free some keys of a dropped table, of which only ``len`` may be used afterwards."""
        del self._heap[-2 * keys :]
        for _ in range(min(keys, len(self))):
            self.popitem()

    def earliest_ms(self) -> int:
        """Return the earliest time; NEVER_MS if there is no key."""
        return self._heap[0][0] if self._has_heap() else min(self.values(), default=NEVER_MS)

    def due(self, now_ms: int, limit: int) -> list[bytes]:
        """Return up to ``limit`` keys that have expired by ``now_ms``."""
        if not self._has_heap():
            return [*islice((key for key, time_ms in self.items() if time_ms <= now_ms), limit)]
        heap = self._heap
        found: dict[bytes, int] = {}
        while heap and heap[0][0] <= now_ms and len(found) < limit:
            time_ms, key = heappop(heap)
            if self.get(key) == time_ms:
                found[key] = time_ms
        for key, time_ms in found.items():
            heappush(heap, (time_ms, key))
        return [*found]

    def count_due(self, now_ms: int) -> int:
        """Return how many keys have expired by ``now_ms``."""
        return sum(map(now_ms.__ge__, self.values()))

    def _has_heap(self) -> bool:
        """Return whether the slot is large. If so, the first entry of the heap is up to date afterwards."""
        heap = self._heap
        # Popping an entry costs as much as rebuilding a dozen.
        for _ in range(min(len(heap), len(self) // 12)):
            if self.get(heap[0][1]) == heap[0][0]:
                return True
            heappop(heap)
        self._rebuild()
        return bool(self._heap)

    def _rebuild(self) -> None:
        self._heap = untracked([*zip(self.values(), self, strict=True)]) if len(self) > SEARCHED_KEYS_MAX else []
        heapify(self._heap)


if TYPE_CHECKING:
    ExpiryTimes = DictExpiryTimes
else:
    _compiled = load("kvservice.keyspace.expiry_times_compiled")
    ExpiryTimes = DictExpiryTimes if _compiled is None else _compiled.ExpiryTimes
