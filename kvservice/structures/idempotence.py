"""The idempotent ids of a stream: for each producer, which entry each of its recent XADDs added.

An idempotent id expires ``duration_s`` after the time in its entry's id. Lookups ignore expired ids, and ``record``
removes a few of them each time. Nothing else does, so the content depends only on the log.

Guarantees: a copy shares the ids of each producer until they change, and is independent of the original.
Leaves to the caller: passing a time that never decreases.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from itertools import islice
from typing import Final

import google_crc32c
import msgspec

from kvservice.structures.stream_nodes import SEQUENCE_BITS
from kvservice.structures.untracked import untracked

DURATION_S: Final = 100
IDS_MAX: Final = 100
"""The defaults of Redis."""
DURATIONS_S: Final = range(1, 86_400 + 1)
SIZES: Final = range(1, 10_000 + 1)
"""The valid values of these two settings."""

EMPTY_BYTES: Final = 300
PRODUCER_BYTES: Final = 380
ID_BYTES: Final = 100
"""What a producer and an idempotent id cost, without their names."""
RECLAIMED_MAX: Final = 2
"""How many expired ids and producers one ``record`` removes: more than it adds."""


class _Producer(msgspec.Struct, gc=False, eq=False):
    """The ids of one producer, oldest first, with their cost and checksum."""

    ids: dict[bytes, int]
    heap: int
    digest: int
    owner: object


class Idempotence:
    """The settings, counters and producers of one stream."""

    __slots__ = ("_digest", "_owner", "_producers", "added", "duplicates", "duration_s", "heap", "ids_max")

    def __init__(self, duration_s: int, ids_max: int, added: int = 0, duplicates: int = 0) -> None:
        untracked(self)
        self.duration_s = duration_s
        self.ids_max = ids_max
        """The most ids of each producer."""
        self.added = added
        """How many ids were ever recorded."""
        self.duplicates = duplicates
        """How many XADDs repeated an id."""
        self.heap = EMPTY_BYTES
        self._producers: dict[bytes, _Producer] = untracked({})
        """In the order of their last ``record``, so that those with only expired ids come first."""
        self._digest = 0
        self._owner = object()

    def __len__(self) -> int:
        """Return the number of producers, including those whose ids have expired."""
        return len(self._producers)

    @property
    def head(self) -> tuple[int, int, int, int]:
        """The arguments of the constructor."""
        return self.duration_s, self.ids_max, self.added, self.duplicates

    def lowest_id(self, now_ms: int) -> int:
        """Return the lowest entry id whose idempotent id has not expired."""
        return now_ms - 1000 * self.duration_s + 1 << SEQUENCE_BITS

    def entry_of(self, name: bytes, idempotent_id: bytes, now_ms: int) -> int | None:
        """Return the id of the entry that a producer added with an idempotent id; None if it is unknown or expired."""
        producer = self._producers.get(name)
        entry_id = None if producer is None else producer.ids.get(idempotent_id)
        return entry_id if entry_id is not None and entry_id >= self.lowest_id(now_ms) else None

    def record(self, name: bytes, idempotent_id: bytes, entry_id: int, now_ms: int) -> None:
        """Remember a new idempotent id. If the producer has too many, forget its oldest."""
        lowest_id = self.lowest_id(now_ms)
        for other, each in [*islice(self._producers.items(), RECLAIMED_MAX)]:
            # The last id is nearly always the highest, which saves looking at the others.
            if next(reversed(each.ids.values())) < lowest_id and max(each.ids.values()) < lowest_id:
                self._take(other)
        producer = self._opened(name)
        for oldest, its_entry in [*islice(producer.ids.items(), RECLAIMED_MAX)]:
            if its_entry < lowest_id:
                _forget(producer, name, oldest)
        self._put(producer, name, {idempotent_id: entry_id})
        self.added += 1

    def load(self, name: bytes, ids: Mapping[bytes, int]) -> None:
        """Add ids that ``producers`` returned."""
        if ids:
            self._put(self._opened(name), name, ids)

    def _take(self, name: bytes) -> _Producer:
        producer = self._producers.pop(name)
        self.heap -= producer.heap
        self._digest -= producer.digest
        return producer

    def _opened(self, name: bytes) -> _Producer:
        """Take out a producer, or create it, for changing it. ``_put`` stores it again."""
        if name not in self._producers:
            return _Producer(untracked({}), PRODUCER_BYTES + len(name), 0, self._owner)
        producer = self._take(name)
        if producer.owner is self._owner:
            return producer
        return _Producer(untracked(producer.ids.copy()), producer.heap, producer.digest, self._owner)

    def _put(self, producer: _Producer, name: bytes, ids: Mapping[bytes, int]) -> None:
        for idempotent_id, entry_id in ids.items():
            if idempotent_id in producer.ids:
                _forget(producer, name, idempotent_id)
            elif len(producer.ids) == self.ids_max:
                _forget(producer, name, next(iter(producer.ids)))
            producer.ids[idempotent_id] = entry_id
            producer.heap += ID_BYTES + len(idempotent_id)
            producer.digest += _checksum(name, idempotent_id, entry_id)
        self._producers[name] = producer
        self.heap += producer.heap
        self._digest += producer.digest

    def producers(self) -> Iterator[tuple[bytes, Mapping[bytes, int]]]:
        """Yield the producers, each with its ids, including the expired ones."""
        return ((name, producer.ids) for name, producer in self._producers.items())

    def copy(self) -> Idempotence:
        """Return a copy. Both sides give up ownership of the producers that they now share."""
        new = Idempotence(*self.head)
        new._producers, new.heap, new._digest = untracked(self._producers.copy()), self.heap, self._digest
        self._owner = object()
        return new

    def digest(self) -> int:
        """Return a checksum of the content."""
        return self._digest + int(google_crc32c.value(repr(self.head).encode()))

    def free(self, producers: int) -> bool:
        """Free some producers of a dropped stream; return whether more are left."""
        for _ in range(min(max(1, producers), len(self._producers))):
            self._producers.popitem()
        return bool(self._producers)


def _forget(producer: _Producer, name: bytes, idempotent_id: bytes) -> None:
    producer.digest -= _checksum(name, idempotent_id, producer.ids.pop(idempotent_id))
    producer.heap -= ID_BYTES + len(idempotent_id)


def _checksum(name: bytes, idempotent_id: bytes, entry_id: int) -> int:
    return int(google_crc32c.value(b"%d %d %b%b" % (entry_id, len(name), name, idempotent_id)))
