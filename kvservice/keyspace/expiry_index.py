"""The expiry index: finds the keys that expire next, for active expiry.

Layout: two timing wheels. The near wheel has buckets of 128 ms and the far wheel buckets of 17.5 minutes, each a dict
from key to expiry time. When the clock approaches a far bucket, each call moves some of its keys to near buckets. A
bucket's keys beyond the first 8,192 go into overflow dicts, chosen by checksum, because resizing a dict takes 35 ms at
1 million keys and 0.25 ms at 8,192.

Measured (bench/decisions/ttl_index.py, 1 million keys over a day; ns per key, slowest call in ms, bytes per key):
    ============  ===========  ===========  ============  =====
    index         new key      renewal      due           bytes
    ============  ===========  ===========  ============  =====
    heap, lazy    1069, 36     1977, 69     14487, 5.5    64–129
    slot minima   1497, 0.2    2798, 0.4    16745, 7.0    5
    this wheel    880, 0.4     2524, 1.2    2162, 1.3     36–84
    ============  ===========  ===========  ============  =====
The heap's slow calls are the rebuilds when stale entries dominate. Slot minima keep one number per slot and search the
slot's own expiry times: almost no memory, but a due key costs seven times as much.

Guarantees: there are no stale entries, so renewing a TTL forever takes no extra memory. ``due`` returns each key once,
at most 128 ms after its expiry time, in bounded batches whose cost does not depend on the number of keys.
Leaves to the caller: hiding a key from the moment it expires (Database.is_expired).
"""

from __future__ import annotations

from heapq import heapify, heappop, heappush
from itertools import islice
from typing import Final
from zlib import crc32

NEAR_BITS: Final = 7
"""A near bucket spans 128 ms, about the period of housekeeping, which has no use for more precision."""
FAR_BITS: Final = 20
"""A far bucket spans 17.5 minutes, or 8,192 near buckets. A year of expiry times needs 30,000 far buckets."""
TURN_AHEAD_MS: Final = 1 << 18
"""A far bucket's keys start to move this long before it begins: enough for 1 million keys at 400 per 100 ms."""
CHUNK_KEYS_MAX: Final = 8192
PIECES: Final = 256
"""Overflow dicts per bucket. Two million keys with the same expiry time fill each to ``CHUNK_KEYS_MAX``."""
STALE_NUMBERS_MAX: Final = 1024
"""The heap is rebuilt when it has this many entries more than twice the number of buckets."""

Bucket = dict[bytes, int]


class Wheel:
    """One timing wheel: buckets of equal width. ``overflow`` holds the keys that do not fit into ``buckets``."""

    __slots__ = ("bits", "buckets", "numbers", "overflow")

    def __init__(self, bits: int) -> None:
        self.bits = bits
        self.buckets: dict[int, Bucket] = {}
        self.overflow: dict[int, dict[int, Bucket]] = {}
        """Non-empty overflow dicts, by bucket number and checksum. Invariant: each number is also in ``buckets``."""
        self.numbers: list[int] = []
        """A heap of the numbers in ``buckets``, plus some numbers of removed buckets."""

    def add(self, key: bytes, expiry_ms: int) -> None:
        """Add a key that is not in this wheel to the bucket of its expiry time. Hot path."""
        number = expiry_ms >> self.bits
        bucket = self.buckets.get(number)
        if bucket is None:
            self.buckets[number] = {key: expiry_ms}
            heappush(self.numbers, number)
            if len(self.numbers) > 2 * len(self.buckets) + STALE_NUMBERS_MAX:
                self.numbers = list(self.buckets)
                heapify(self.numbers)
            return
        if len(bucket) >= CHUNK_KEYS_MAX:
            bucket = self.overflow.setdefault(number, {}).setdefault(crc32(key) % PIECES, {})
        bucket[key] = expiry_ms

    def discard(self, key: bytes, expiry_ms: int) -> bool:
        """Remove a key from the bucket of its expiry time; return whether it was there. Hot path."""
        number = expiry_ms >> self.bits
        bucket = self.buckets.get(number)
        if bucket is None:
            return False
        if bucket.pop(key, None) is not None:
            # An empty bucket must stay as long as it has overflow dicts.
            if not bucket and number not in self.overflow:
                self.remove(number)
            return True
        pieces = self.overflow.get(number)
        if pieces is None:
            return False
        checksum = crc32(key) % PIECES
        piece = pieces.get(checksum)
        if piece is None or piece.pop(key, None) is None:
            return False
        if not piece:
            self._drop_piece(number, checksum)
        return True

    def _drop_piece(self, number: int, checksum: int) -> None:
        pieces = self.overflow[number]
        del pieces[checksum]
        if not pieces:
            del self.overflow[number]
            if not self.buckets[number]:
                self.remove(number)

    def remove(self, number: int) -> None:
        """Remove a bucket."""
        del self.buckets[number]
        self.overflow.pop(number, None)

    def first_number(self) -> int | None:
        """Return the lowest number of a bucket, or None if there is none."""
        numbers = self.numbers
        while numbers and numbers[0] not in self.buckets:
            heappop(numbers)
        return numbers[0] if numbers else None

    def count_before(self, time_ms: int) -> int:
        """Return how many keys are in buckets that end before a time."""
        past = [number for number in self.buckets if (number + 1) << self.bits <= time_ms]
        return sum(len(self.buckets[number]) + sum(map(len, self.overflow.get(number, {}).values())) for number in past)

    def take(self, number: int, limit: int, taken: list[tuple[int, bytes]]) -> None:
        """Move keys of a bucket to ``taken`` until that has ``limit`` entries or the bucket is gone."""
        while len(taken) < limit:
            pieces = self.overflow.get(number)
            checksum = next(reversed(pieces)) if pieces else 0
            bucket = pieces[checksum] if pieces else self.buckets[number]
            for _ in range(min(limit - len(taken), len(bucket))):
                key, expiry_ms = bucket.popitem()
                taken.append((expiry_ms, key))
            if bucket:
                return
            if not pieces:
                self.remove(number)
                return
            self._drop_piece(number, checksum)
            if number not in self.buckets:
                return


class ExpiryIndex:
    """The keys of one database that have an expiry time."""

    __slots__ = ("far", "near", "turned")

    def __init__(self) -> None:
        self.near = Wheel(NEAR_BITS)
        self.far = Wheel(FAR_BITS)
        self.turned = -1
        """The highest far bucket whose keys have moved, or are moving, to the near wheel."""

    def add(self, key: bytes, expiry_ms: int) -> None:
        """Add a key that is not in the index. Hot path."""
        if expiry_ms >> FAR_BITS > self.turned:
            self.far.add(key, expiry_ms)
        else:
            self.near.add(key, expiry_ms)

    def add_many(self, expiry_times: Bucket) -> None:
        """Add keys that are not in the index."""
        add = self.add
        for key, expiry_ms in expiry_times.items():
            add(key, expiry_ms)

    def discard(self, key: bytes, expiry_ms: int) -> None:
        """Remove a key that was added before; ``due`` may have taken it since. Hot path."""
        number = expiry_ms >> FAR_BITS
        # While a far bucket is moving, a key can be in either wheel.
        if number > self.turned or not self.near.discard(key, expiry_ms):
            self.far.discard(key, expiry_ms)

    def next_expiry_ms(self) -> int | None:
        """Return the earliest time at which ``due`` has work to do, or None if the index is empty."""
        near = self.near.first_number()
        far = self.far.first_number()
        if near is None:
            return None if far is None else far << FAR_BITS
        near_ms = ((near + 1) << NEAR_BITS) - 1
        return near_ms if far is None else min(near_ms, far << FAR_BITS)

    def count_due(self, now_ms: int) -> int:
        """Return a lower bound on the expired keys in the index: those in buckets that have ended."""
        next_ms = self.next_expiry_ms()
        if next_ms is None or next_ms > now_ms:
            return 0
        return self.near.count_before(now_ms + 1) + self.far.count_before(now_ms + 1)

    def due(self, now_ms: int, limit: int) -> list[tuple[int, bytes]]:
        """Remove and return up to ``limit`` pairs (expiry time, key) that have expired by ``now_ms``."""
        self._turn(now_ms, limit)
        taken: list[tuple[int, bytes]] = []
        while len(taken) < limit:
            number = self.near.first_number()
            if number is None or ((number + 1) << NEAR_BITS) - 1 > now_ms:
                break
            self.near.take(number, limit, taken)
        return taken

    def passed(self, now_ms: int, limit: int) -> list[bytes]:
        """Return up to ``limit`` keys that have expired by ``now_ms``, and leave them in the index.

        The result can be empty although ``next_expiry_ms`` has passed; in that case, call again.
        """
        self._turn(now_ms, limit)
        near = self.near
        number = near.first_number()
        if number is None or number << NEAR_BITS > now_ms:
            return []
        buckets = [near.buckets[number]]
        if (number + 1) << NEAR_BITS <= now_ms:
            # Search the overflow only when the bucket has ended. Before, it may hold a million keys that are not due.
            buckets += near.overflow.get(number, {}).values()
        due = (key for bucket in buckets for key, expiry_ms in bucket.items() if expiry_ms <= now_ms)
        return list(islice(due, limit))

    def _turn(self, now_ms: int, limit: int) -> None:
        """Move keys from a far bucket that begins soon to the near wheel. A move costs half as much as a removal."""
        number = self.far.first_number()
        if number is None or number << FAR_BITS > now_ms + TURN_AHEAD_MS:
            return
        if number > self.turned:
            self.turned = number
        moved: list[tuple[int, bytes]] = []
        self.far.take(number, 2 * limit, moved)
        add = self.near.add
        for expiry_ms, key in moved:
            add(key, expiry_ms)
