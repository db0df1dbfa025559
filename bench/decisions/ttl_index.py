"""Three ways to know which keys expire next, measured side by side: a heap, a timing wheel, and Redan's slot minima.

Run ``python -m bench.decisions.ttl_index [--keys 1000000]``; prints JSON.

Workloads: new keys (deadlines over a day, as SETEX gives them); renewals (sessions: the same keys again and again, each
time with a later deadline); due (time passes, everything is taken in slices of 200). All three keep the deadlines in
the keyspace's tables, one for each slot. Memory is what the index adds to those.
"""

from __future__ import annotations

import argparse
import gc
import json
import random
import sys
from abc import ABC, abstractmethod
from collections.abc import Callable
from concurrent.futures import ProcessPoolExecutor
from heapq import heapify, heappop, heappush
from multiprocessing import get_context
from time import thread_time_ns
from typing import Any

from bench.lib.report import write
from kvservice.keyspace.expiry_index import ExpiryIndex
from kvservice.keyspace.expiry_times import ExpiryTimes
from kvservice.keyspace.slots import SLOTS, slot_of

DAY_MS = 86_400_000
START_MS = 1_700_000_000_000
SLICE = 200
ROUNDS_MAX = 10_000_000
BUCKET_BITS = 16
"""A bucket of the wheel spans about a minute. A real wheel has a second, finer level."""


def clock_ns() -> int:
    """Return what reading the clock costs."""
    readings = sorted(-thread_time_ns() + thread_time_ns() for _ in range(1001))
    return readings[500]


CLOCK_NS = clock_ns()


class Index(ABC):
    """The deadlines of a keyspace, and an index of them."""

    def __init__(self) -> None:
        self.tables = [ExpiryTimes() for _ in range(SLOTS)]

    @abstractmethod
    def add(self, key: bytes, deadline_ms: int) -> None:
        """Set or renew a deadline."""

    @abstractmethod
    def due(self, now_ms: int, limit: int) -> int:
        """Remove up to ``limit`` expired keys; return how many."""

    @abstractmethod
    def size_bytes(self) -> int:
        """Return the memory of the index."""


class LazyHeap(Index):
    """A heap of (deadline, key) whose stale entries stay until they are due, or until they are a third of it."""

    def __init__(self) -> None:
        super().__init__()
        self.heap: list[tuple[int, bytes]] = []
        self.count = 0

    def add(self, key: bytes, deadline_ms: int) -> None:
        table = self.tables[slot_of(key)]
        self.count += key not in table
        table[key] = deadline_ms
        heappush(self.heap, (deadline_ms, key))
        if len(self.heap) > 1.5 * self.count + 1000:
            self.heap = [(due, name) for each in filter(None, self.tables) for name, due in each.items()]
            heapify(self.heap)

    def due(self, now_ms: int, limit: int) -> int:
        before = self.count
        while self.heap and self.heap[0][0] <= now_ms and before - self.count < limit:
            deadline_ms, key = heappop(self.heap)
            table = self.tables[slot_of(key)]
            if table.get(key) == deadline_ms:
                table.pop(key)
                self.count -= 1
        return before - self.count

    def size_bytes(self) -> int:
        return sys.getsizeof(self.heap) + sum(sys.getsizeof(entry) + sys.getsizeof(entry[0]) for entry in self.heap)


class Wheel(Index):
    """The keys in buckets by their deadline, and a heap of the buckets' numbers."""

    def __init__(self) -> None:
        super().__init__()
        self.buckets: dict[int, dict[bytes, None]] = {}
        self.numbers: list[int] = []

    def add(self, key: bytes, deadline_ms: int) -> None:
        table, number = self.tables[slot_of(key)], deadline_ms >> BUCKET_BITS
        if (before_ms := table.get(key)) is not None:
            del self.buckets[before_ms >> BUCKET_BITS][key]
        table[key] = deadline_ms
        if number not in self.buckets:
            self.buckets[number] = {}
            heappush(self.numbers, number)
        self.buckets[number][key] = None

    def due(self, now_ms: int, limit: int) -> int:
        taken = 0
        while self.numbers and self.numbers[0] < now_ms >> BUCKET_BITS and taken < limit:
            if bucket := self.buckets[self.numbers[0]]:
                key, _ = bucket.popitem()
                self.tables[slot_of(key)].pop(key)
                taken += 1
            else:
                del self.buckets[heappop(self.numbers)]
        return taken

    def size_bytes(self) -> int:
        return sum(map(sys.getsizeof, [self.buckets, self.numbers, *self.buckets.values()]))


class SlotMinima(Index):
    """No entry for a key: only the earliest deadline of each slot, whose own table is searched when that comes."""

    def __init__(self) -> None:
        super().__init__()
        self.index = ExpiryIndex(self.tables)

    def add(self, key: bytes, deadline_ms: int) -> None:
        slot = slot_of(key)
        self.tables[slot][key] = deadline_ms
        self.index.add(slot, deadline_ms)

    def due(self, now_ms: int, limit: int) -> int:
        taken = 0
        for slot, keys in self.index.due(now_ms, limit):
            taken += len(keys)
            for key in keys:
                self.tables[slot].pop(key)
        return taken

    def size_bytes(self) -> int:
        return self.index.size_bytes


class Spent:
    """Processor time of single calls, in ns, so that a busy machine does not count."""

    def __init__(self) -> None:
        self.total = 0
        self.longest = 0
        self.calls = 0

    def call(self, act: Callable[..., object], *args: object) -> object:
        started = thread_time_ns()
        result = act(*args)
        spent = thread_time_ns() - started - CLOCK_NS
        self.total += spent
        self.calls += 1
        self.longest = max(self.longest, spent)
        return result

    def figures(self, work: int) -> dict[str, float]:
        return {"ns": round(self.total / max(1, work)), "longest_ms": round(self.longest / 1e6, 3)}


KINDS: dict[str, Callable[[], Index]] = {"heap": LazyHeap, "wheel": Wheel, "slot minima": SlotMinima}


def measure(name: str, count: int) -> dict[str, object]:
    """Run all workloads on one kind of index."""
    make = KINDS[name]
    rng = random.Random(1)
    keys = [b"session:%012d" % number for number in range(count)]
    deadlines = [START_MS + rng.randrange(DAY_MS) for _ in keys]
    index = make()
    # A full collection is no matter of the index; the service keeps keys out of it (process/gc_policy).
    gc.collect()
    gc.disable()
    new = Spent()
    for key, deadline_ms in zip(keys, deadlines, strict=True):
        new.call(index.add, key, deadline_ms)
    per_key = index.size_bytes() / count
    renew = Spent()
    for turn in range(count):
        number = rng.randrange(count)
        renewed_ms = deadlines[number] + 1000 + turn % 777
        renew.call(index.add, keys[number], renewed_ms)
        deadlines[number] = renewed_ms
    after = index.size_bytes() / count
    due, taken, now_ms = Spent(), 0, START_MS
    for _ in range(ROUNDS_MAX):
        if taken == count:
            break
        found = due.call(index.due, now_ms, SLICE)
        assert isinstance(found, int)
        taken += found
        if not found:
            now_ms += 100_000
    assert taken == count
    one = make()
    one.add(b"one", START_MS)
    for turn in range(count):
        one.add(b"one", START_MS + turn + 1)
    return {
        "new_key": new.figures(count),
        "renewal": renew.figures(count),
        "due": due.figures(count),
        "bytes_per_key": round(per_key, 1),
        "bytes_per_key_after_renewals": round(after, 1),
        "bytes_after_renewing_one_key": one.size_bytes(),
    }


def main() -> None:
    """Measure, print, keep."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--keys", type=int, default=1_000_000)
    count = parser.parse_args().keys
    figures: dict[str, Any] = {"keys": count}
    for name in KINDS:
        # A process each, so that none inherits the memory that another has left.
        with ProcessPoolExecutor(1, get_context("spawn")) as pool:
            figures[name] = pool.submit(measure, name, count).result()
    write("ttl_index", figures)
    sys.stdout.write(json.dumps(figures, indent=1) + "\n")


if __name__ == "__main__":
    main()
