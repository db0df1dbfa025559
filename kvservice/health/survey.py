"""Finds the largest keys and the most frequent prefixes by scanning this node's keys.

Guarantees: the scan runs only on demand, in slices of about a millisecond, and pauses LOOK_SECONDS after the last
    request. It changes nothing, not even a key's access time. Memory is bounded: beyond PREFIXES_COUNTED prefixes the
    rarest are dropped, so counts may be too low. Keys that change during the scan may be missed.
Leaves to the caller: filtering the keys by the user's permissions.
"""

from __future__ import annotations

import asyncio
import re
from collections import Counter
from collections.abc import Iterator
from heapq import heappush, heapreplace
from time import monotonic, perf_counter, time
from typing import Final

from kvservice.health.answers import BigKey, KeySurvey, Prefix
from kvservice.keyspace.database import Database
from kvservice.keyspace.key_table import PLACES
from kvservice.keyspace.value_types import type_of
from kvservice.node.commands.memory import key_bytes
from kvservice.node.components import MachinePort

SHOWN: Final = 20
"""How many keys and how many prefixes are reported for each database."""
PREFIXES_COUNTED: Final = 2000
PREFIX: Final = re.compile(rb".[^:/]{0,62}[:/]", re.DOTALL)
SLICE_KEYS: Final = 500
SLICE_SECONDS: Final = 0.001
PAUSE_SECONDS: Final = 0.003
WAIT_SECONDS: Final = 0.25
"""How long a request waits for the scan, which is enough for a small dataset."""
LOOK_SECONDS: Final = 30.0
REST_TIMES: Final = 10
"""A result is cached for this multiple of its scan's run time, so an open console uses at most a tenth of a core."""


class KeyWalk:
    """One incremental scan and its results so far."""

    def __init__(self, machine: MachinePort) -> None:
        self.is_complete = False
        self.worked_seconds = 0.0
        self._machine = machine
        self._began_s = time()
        self._examined = 0
        self._largest: dict[int, list[tuple[int, bytes]]] = {}
        """For each database, a heap of (size, key)."""
        self._prefixes: dict[int, Counter[bytes]] = {}
        self._batches = ((db, batch) for db in machine.databases if db.key_count for batch in _batches(db))

    def step(self) -> None:
        """Scan for one time slice."""
        began_s = perf_counter()
        for database, keys in self._batches:
            self._examine(database, keys)
            if perf_counter() - began_s >= SLICE_SECONDS:
                break
        else:
            self.is_complete = True
        self.worked_seconds += perf_counter() - began_s

    def _examine(self, database: Database, keys: list[bytes]) -> None:
        table, largest = database.table, self._largest.setdefault(database.index, [])
        prefixes = self._prefixes.get(database.index) or Counter()
        for key in keys:
            if (cost := table.cost_at(key)) < 0:
                continue
            self._examined += 1
            size = len(key) + cost
            if len(largest) < SHOWN:
                heappush(largest, (size, key))
            elif size > largest[0][0]:
                heapreplace(largest, (size, key))
            if prefix := PREFIX.match(key):
                prefixes[prefix[0]] += 1
        if len(prefixes) > PREFIXES_COUNTED:
            prefixes = Counter(dict(prefixes.most_common(PREFIXES_COUNTED // 2)))
        self._prefixes[database.index] = prefixes

    def result(self, now_ms: int = 0) -> KeySurvey:
        """Return the results. The keys are looked up again, so a deleted key is not shown."""
        big, now_ms = [], max(now_ms, self._machine.context.clock.stamp_ms)
        for db, key in [(db, key) for db, largest in self._largest.items() for _, key in largest]:
            database = self._machine.databases[db]
            if (size := key_bytes(database, key)) is not None:
                deadline_ms = database.stored_expiry(key)
                kind = type_of(database.table[key]).type_name.decode()
                big.append(BigKey(db, key, kind, None if deadline_ms is None else max(0, deadline_ms - now_ms), size))
        big.sort(key=lambda key: -key.size_bytes)
        prefixes = [Prefix(db, *pair) for db, counts in self._prefixes.items() for pair in counts.most_common(SHOWN)]
        return KeySurvey(int(self._began_s), self.is_complete, self._examined, big, prefixes)


def _batches(database: Database) -> Iterator[list[bytes]]:
    """Yield the keys in bounded batches. No table is held in between, which would keep a flushed one in memory."""
    first = 0
    while first < PLACES:
        end = database.table.advance(first, PLACES, SLICE_KEYS)
        yield database.table.keys_in(first, end)
        first = end


class Survey:
    """Runs one scan at a time, shared by all requests."""

    def __init__(self, machine: MachinePort) -> None:
        self._machine = machine
        self._walk: KeyWalk | None = None
        self._finished: KeyWalk | None = None
        self._task: asyncio.Task[None] | None = None
        self._looked_s = self._fresh_until_s = 0.0

    async def result(self, now_ms: int = 0) -> KeySurvey:
        """Return the newest complete result, or the partial result of the first scan."""
        self._looked_s = monotonic()
        if self._walk is None or (self._walk.is_complete and self._looked_s >= self._fresh_until_s):
            self._walk = KeyWalk(self._machine)
        if not self._walk.is_complete:
            if self._task is None or self._task.done():
                self._task = asyncio.create_task(self._run(self._walk))
            await asyncio.wait([self._task], timeout=WAIT_SECONDS)
        return (self._finished or self._walk).result(now_ms)

    async def _run(self, walk: KeyWalk) -> None:
        while monotonic() - self._looked_s < LOOK_SECONDS:
            walk.step()
            if walk.is_complete:
                self._finished = walk
                self._fresh_until_s = monotonic() + REST_TIMES * walk.worked_seconds
                return
            await asyncio.sleep(PAUSE_SECONDS)
