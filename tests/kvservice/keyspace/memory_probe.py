"""Fills a keyspace in a process of its own and prints what was counted and by how much the process grew, in bytes.

Run as ``python -m tests.kvservice.keyspace.memory_probe WORKLOAD KEYS``.
"""

from __future__ import annotations

import gc
import os
import sys
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Any

from kvservice.keyspace.database import Clock, Database
from kvservice.keyspace.memory import MemoryMeter
from kvservice.keyspace.read_caches import ReadCaches
from kvservice.keyspace.values import compact
from kvservice.structures import Collection, Hash, List, Set, SortedSet

PAGE_BYTES = os.sysconf("SC_PAGE_SIZE")
DAY_MS = 86_400_000


def resident_bytes() -> int:
    """Return the memory of this process that is in RAM."""
    return int(Path("/proc/self/statm").read_text(encoding="ascii").split()[1]) * PAGE_BYTES


def small(db: Database, number: int) -> None:
    """Keys of 16 bytes, values of 64."""
    db.set(b"key:%012d" % number, b"%064d" % number)


def tiny(db: Database, number: int) -> None:
    """Short keys, values of 3 bytes."""
    db.set(b"%d" % number, b"v%02d" % (number % 100))


def counters(db: Database, number: int) -> None:
    """Integers."""
    db.set(b"counter:%d" % number, compact(b"%d" % (number * 7919 + 1_000_000)))


def large(db: Database, number: int) -> None:
    """Long keys, values of 1,000 bytes."""
    db.set(b"a:rather:long:name:of:a:key:%032d" % number, b"%01000d" % number)


def with_deadline(db: Database, number: int) -> None:
    """SET … EX: the key and its deadline come together."""
    key = b"session:%012d" % number
    db.set(key, b"%064d" % number)
    db.set_expiry(key, 1_700_000_000_000 + number * 7919 % DAY_MS)


def expired_later(db: Database, number: int) -> None:
    """SET, then EXPIRE as a command of its own, with its own copy of the key."""
    db.set(b"session:%012d" % number, b"%064d" % number)
    db.set_expiry(b"session:%012d" % number, 1_700_000_000_000 + number * 7919 % DAY_MS)


def soon(db: Database, number: int) -> None:
    """Deadlines that are near, and all alike."""
    key = b"soon:%012d" % number
    db.set(key, b"v%02d" % (number % 100))
    db.set_expiry(key, 1_700_000_000_000 + number % 1000)


def overwritten(db: Database, number: int) -> None:
    """Values that grow and shrink three times."""
    key = b"key:%012d" % (number % 50_000)
    db.set(key, bytes(100 + number * 31 % 400))


def appended(db: Database, number: int) -> None:
    """Strings that are changed in place."""
    db.set(b"log:%012d" % number, bytearray(b"%0100d" % number))


def sessions(db: Database, number: int) -> None:
    """Values that are just too long for the table itself."""
    db.set_until(b"session:%032d" % number, b"%0400d" % number, 1_700_000_000_000 + number)


def long_keys(db: Database, number: int) -> None:
    """Keys on both sides of the longest that the table itself holds."""
    db.set(b"%0*d" % (200 + number % 80, number), b"v%02d" % (number % 100))


def one_tag(db: Database, number: int) -> None:
    """All keys in one slot."""
    db.set(b"{tag}:%012d" % number, b"%064d" % number)


def in_order(db: Database, number: int) -> None:
    """The sorted index has a copy of each key."""
    db.in_order(1000)
    small(db, number)


def items_of(value_class: type[Collection], first: int, count: int) -> list[Any]:
    """Return what ``extend`` takes: texts of 10 bytes, each with another one or with a score where it must."""
    texts = [b"%010d" % number for number in range(first, first + count)]
    if value_class is Hash:
        return [(text, text) for text in texts]
    return [(text, float(text)) for text in texts] if value_class is SortedSet else texts


def small_collections(value_class: type[Collection], db: Database, number: int) -> None:
    """One key in four holds one, with up to 20 elements."""
    if number % 4 == 0:
        value = value_class()
        value.extend(items_of(value_class, number, 1 + number // 4 % 20))
        db.set(b"key:%012d" % number, value)


def large_collections(value_class: type[Collection], db: Database, number: int) -> None:
    """Two keys hold all elements, which come in tens."""
    if number % 10 == 0:
        key = b"key:%d" % (number // 10 % 2)
        value = db.opened(key) if db.get(key) is not None else value_class()
        cost = value.cost  # type: ignore[union-attr]
        # Lists take so little that more of them are needed for a growth that can be measured.
        value.extend(items_of(value_class, number, 100 if value_class is List else 10))  # type: ignore[union-attr]
        db.closed(key, value, cost, 10)  # type: ignore[arg-type]


def long_texts(db: Database, number: int) -> None:
    """Hashes with fields of 10 bytes and values of 1,000."""
    if number % 10 == 0:
        fields = Hash()
        fields.extend([(b"%010d" % place, b"%01000d" % (number + place)) for place in range(10)])
        db.set(b"key:%012d" % number, fields)


WORKLOADS: dict[str, Callable[[Database, int], None]] = {
    fill.__name__: fill
    for fill in (
        small,
        tiny,
        counters,
        large,
        with_deadline,
        expired_later,
        soon,
        overwritten,
        appended,
        long_texts,
        sessions,
        long_keys,
        one_tag,
        in_order,
    )
} | {
    f"{fill.__name__}_{value_class.__name__}": partial(fill, value_class)
    for fill in (small_collections, large_collections)
    for value_class in (Hash, List, Set, SortedSet)
}


def main() -> None:
    """Fill, measure, print."""
    fill, count = WORKLOADS[sys.argv[1]], int(sys.argv[2])
    databases = [Database(index, Clock()) for index in range(16)]
    meter = MemoryMeter(databases)
    gc.collect()
    before = resident_bytes()
    for number in range(count):
        fill(databases[0], number)
    gc.collect()
    sys.stdout.write(f"{meter.used_bytes + ReadCaches(databases).used_bytes} {resident_bytes() - before}\n")


if __name__ == "__main__":
    main()
