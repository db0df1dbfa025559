"""Chooses the keys to evict when the keyspace exceeds ``maxmemory``.

As in Redis, a few keys are sampled at random, a pool keeps the 16 best candidates of this and earlier samples, and the
best of the pool is evicted. That gets nearly the hit rate of exact LRU, with less memory and less work for a read
(docs/internals/decisions.md).

To evict many keys at once, the keys of a bucket of the table are sampled together. The best one in ``samples`` of them
is evicted, which takes about a third of the time for each victim. The keys of one hash tag share their buckets and are
often used together, so no bucket is sampled for more keys than are to be evicted.

Guarantees: a key is not chosen again until it is ``settled``. One call chooses at most ``VICTIMS_MAX`` victims.
Leaves to the caller: deleting the victims through the log, so that all nodes delete the same keys; calling ``settled``
when that has succeeded or failed; calling ``touch`` for accessed keys while ``is_tracking``.
Reference: Redis, "Key eviction"; ``evict.c`` for the pool.
"""

from __future__ import annotations

from bisect import bisect_right, insort
from collections.abc import Callable, Sequence
from heapq import nlargest
from itertools import accumulate
from typing import Final, NamedTuple

from kvservice.keyspace.access import AccessTable
from kvservice.keyspace.database import Database
from kvservice.keyspace.values import EXPIRY_BYTES, key_cost

POOL_SIZE: Final = 16
VICTIMS_MAX: Final = 1024
"""About 10 ms of work, and as many keys as one chunk of pipelined writes adds."""
ONE_BY_ONE_MAX: Final = 8
"""Up to this many victims come from the pool, which needs fewer samples than whole buckets would bring."""
FRUITLESS_MAX: Final = 32
"""A call gives up after this many consecutive samples without a new key."""

UNASKED_MS: Final = 3_600_000


Victim = tuple[int, bytes]
"""Number of the database, and key."""


class Candidate(NamedTuple):
    """A key in the pool; the highest score is evicted first."""

    score: int
    db: int
    key: bytes


class Evictor:
    """Chooses victims by one of Redis's policies."""

    def __init__(self, databases: Sequence[Database], fraction: Callable[[], float]) -> None:
        self._databases = databases
        self._fraction = fraction
        """A random number in [0, 1); ``random.Random().random``."""
        self._pool: list[Candidate] = []
        """Invariant: sorted by score, no longer than POOL_SIZE."""
        self._pending: dict[Victim, int] = {}
        """Victims that are not deleted yet, with the bytes that each will free."""
        self.leaving_bytes = 0
        """Sum of these bytes."""
        self._next_db = 0
        self._policy = "noeviction"
        self._needs_use = self._is_volatile = False
        self._samples = 5
        self._now_ms = 0

    @property
    def is_tracking(self) -> bool:
        """Whether accesses are tracked: for the policy, or because OBJECT IDLETIME ran within the last hour."""
        return self._needs_use or any(db.access is not None for db in self._databases)

    def tidy(self, now_ms: int) -> None:
        """Grow the policy's tables, and drop those of OBJECT IDLETIME once it is no longer used. Call periodically."""
        for db in self._databases:
            if db.access is None:
                continue
            if self._needs_use:
                # A follower records no access for the writes that it applies. If the table grew only with the next
                # access, a read would make a new leader evict keys.
                db.access.reserve(db.key_count)
            elif now_ms - db.access.asked_ms > UNASKED_MS:
                db.access = None

    def configure(
        self, policy: str, samples: int, now_ms: int, lfu_log_factor: int = 10, lfu_decay_minutes: int = 1
    ) -> None:
        """Apply the settings. Access data survives unless the policy changes to or from LFU."""
        was_lfu = self._policy.endswith("lfu")
        self._policy = policy
        self._needs_use = policy.endswith(("lru", "lfu"))
        self._is_volatile = policy.startswith("volatile")
        self._samples = samples
        self._pool.clear()
        for db in self._databases:
            if not self._needs_use:
                if db.access is not None and db.access.lfu:
                    db.access = None
            elif db.access is None or was_lfu != policy.endswith("lfu"):
                db.access = AccessTable(now_ms, lfu=policy.endswith("lfu"), fraction=self._fraction)
                db.access.reserve(db.key_count)
            if db.access is not None:
                db.access.is_cache = not self._needs_use
                db.access.lfu_log_factor = lfu_log_factor
                db.access.lfu_decay_minutes = lfu_decay_minutes

    def touch(self, db_index: int, keys: Sequence[bytes], now_ms: int, *, is_read: bool = False) -> None:
        """Record accesses to keys. Hot path while tracking."""
        db = self._databases[db_index]
        access = db.access
        if access is None:
            return
        if access.is_short_of(db.key_count):
            access.reserve(db.key_count)
        for key in keys:
            access.touch(key, now_ms, is_read=is_read)

    def victims(self, bytes_needed: int, now_ms: int, count_max: int = VICTIMS_MAX) -> list[Victim]:
        """Choose keys whose removal frees about ``bytes_needed``; fewer if none are left or ``count_max`` is
        reached."""
        if self._policy == "noeviction":
            return []
        self._now_ms = now_ms
        chosen: list[Victim] = []
        while bytes_needed > 0 and len(chosen) < count_max:
            found = self._choose(bytes_needed, count_max - len(chosen))
            if not found:
                break
            for victim in found:
                if bytes_needed <= 0:
                    break
                freed = self._cost(*victim)
                self._pending[victim] = freed
                self.leaving_bytes += freed
                bytes_needed -= freed
                chosen.append(victim)
        return chosen

    def settled(self, victims: Sequence[Victim]) -> None:
        """Release victims that were deleted, or whose deletion failed."""
        for victim in victims:
            self.leaving_bytes -= self._pending.pop(victim, 0)

    def _choose(self, bytes_needed: int, count_max: int) -> list[Victim]:
        """Return some victims, the best first."""
        databases = self._eligible()
        if not databases:
            return []
        if not self._policy.endswith("random"):
            keys = sum([db.key_count for db in databases])
            average = sum([db.bytes_used for db in databases]) // max(1, keys) + 1
            count = min(count_max, bytes_needed // average + 1)
            if count > ONE_BY_ONE_MAX:
                return self._choose_from_buckets(databases, count)
        victim = self._choose_random(databases) if self._policy.endswith("random") else self._choose_scored()
        return [] if victim is None else [victim]

    def _choose_from_buckets(self, databases: list[Database], count: int) -> list[Victim]:
        """Sample buckets until there are ``samples`` times ``count`` keys; return the best ``count`` at most."""
        candidates: dict[Victim, int] = {}
        sums = list(accumulate(map(self._count, databases)))
        fruitless = 0
        while len(candidates) < count * self._samples and fruitless < FRUITLESS_MAX:
            db = databases[bisect_right(sums, int(self._fraction() * sums[-1]))]
            keys = db.table.keys_around(self._random_rank(db), self._is_volatile)
            if len(keys) > count:
                first = int(self._fraction() * len(keys))
                keys = (keys + keys)[first : first + count]
            score, index, before = self._score_of(db), db.index, len(candidates)
            for key in keys:
                if (victim := (index, key)) not in candidates and victim not in self._pending:
                    candidates[victim] = score(key)
            fruitless = 0 if len(candidates) > before else fruitless + 1
        return nlargest(count, candidates, key=candidates.__getitem__)

    def _random_rank(self, db: Database) -> int:
        return int(self._fraction() * self._count(db))

    def _draw(self, db: Database) -> bytes:
        """Return a random key of an eligible database."""
        return db.table.key_at(self._random_rank(db), self._is_volatile)

    def _count(self, db: Database) -> int:
        """Return how many keys of a database the policy may choose."""
        return db.expiry_count if self._is_volatile else db.key_count

    def _eligible(self) -> list[Database]:
        return [db for db in self._databases if self._count(db)]

    def _choose_random(self, databases: list[Database]) -> Victim | None:
        for _ in range(FRUITLESS_MAX):
            self._next_db = (self._next_db + 1) % len(databases)
            db = databases[self._next_db]
            key = self._draw(db)
            if (db.index, key) not in self._pending:
                return db.index, key
        return None

    def _choose_scored(self) -> Victim | None:
        for _ in range(FRUITLESS_MAX):
            databases = self._eligible()
            if not databases:
                return None
            for db in databases:
                self._populate(db)
            while self._pool:
                candidate = self._pool.pop()
                victim = candidate.db, candidate.key
                if victim not in self._pending and self._is_still_candidate(candidate):
                    return victim
        return None

    def _populate(self, db: Database) -> None:
        """Sample keys of a database into the pool."""
        pool = self._pool
        score = self._score_of(db)
        for _ in range(self._samples):
            key = self._draw(db)
            if (db.index, key) in self._pending:
                continue
            candidate = Candidate(score(key), db.index, key)
            if len(pool) >= POOL_SIZE:
                if candidate <= pool[0]:
                    continue
                del pool[0]
            if candidate not in pool:
                insort(pool, candidate)

    def _score_of(self, db: Database) -> Callable[[bytes], int]:
        """Return the policy's score function for the keys of ``db``: long idle, rarely used, or expiring soon."""
        access, now_ms = db.access, self._now_ms
        if self._policy == "volatile-ttl":
            return lambda key: -db.table.time_of(key)
        assert access is not None, "the policy tracks use, but no table was made"
        if access.lfu:
            return lambda key: 255 - access.frequency(key, now_ms)
        return lambda key: access.idle_ms(key, now_ms)

    def _is_still_candidate(self, candidate: Candidate) -> bool:
        """Return whether a pooled key still exists and was not accessed since it was sampled."""
        db = self._databases[candidate.db]
        if candidate.key not in db.table or (self._is_volatile and db.stored_expiry(candidate.key) is None):
            return False
        return self._score_of(db)(candidate.key) >= candidate.score

    def _cost(self, db_index: int, key: bytes) -> int:
        db = self._databases[db_index]
        expiry_bytes = 0 if db.stored_expiry(key) is None else EXPIRY_BYTES
        row_bytes = 0 if db.indexes is None else db.indexes.cost_of(key)
        return key_cost(key) + db.table.cost_at(key) + expiry_bytes + row_bytes
