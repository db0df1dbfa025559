"""Estimates the memory of indexes before they are built, from a sample of the keys.

A build tells its own size only after some steps, and writes could take its room until then. The sample is spread evenly
over the keys and not over the slots, so hash tags do not skew it.

Guarantees: no key or index is changed. The work is bounded.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from kvservice.keyspace.database import Database
from kvservice.keyspace.values import Value, cost_of
from kvservice.protocol.name_indexes import PrefixIndex
from kvservice.search.definitions import Definition
from kvservice.search.updates import Updater
from kvservice.structures import Document, ExpiringHash, Hash

SAMPLED_KEYS: Final = 2000
BUILT_ROWS: Final = 32
"""How many rows of one index are built to learn their size."""
STEPS_MAX: Final = 64
"""For all indexes together; a step takes about half a millisecond."""


def expected_bytes(db: Database, definitions: list[Definition]) -> dict[Definition, int]:
    """Return how much of each index will count towards ``maxmemory`` once it is built."""
    by_prefix: PrefixIndex[list[Definition]] = PrefixIndex()
    for definition in definitions:
        for prefix in definition.prefixes:
            by_prefix.setdefault(prefix, []).append(definition)
    stride = max(1, db.key_count // SAMPLED_KEYS)
    found: dict[Definition, dict[bytes, int]] = {}
    for key, value in _every(stride, db):
        for prefix in by_prefix.prefixes_of(key):
            for definition in by_prefix.by_prefix[prefix]:
                if isinstance(value, Document if definition.is_on_json else (Hash, ExpiringHash)):
                    found.setdefault(definition, {})[key] = cost_of(value)
    expected = dict.fromkeys(definitions, 0)
    steps_left, share = STEPS_MAX, 1.0
    # Once the steps are used up, the smaller indexes are taken to be like the last one that was measured.
    for definition, sizes in sorted(found.items(), key=lambda item: -sum(item[1].values())):
        if steps_left:
            updater = Updater(definition)
            updater.unbuilt += [*sizes][:: max(1, len(sizes) // BUILT_ROWS)]
            steps_left -= _build(db, updater, steps_left)
            if updater.index.current:
                share = updater.memory().counted_bytes / updater.read_bytes
        expected[definition] = int(share * stride * sum(sizes.values()))
    return expected


def _every(stride: int, db: Database) -> Iterator[tuple[bytes, Value]]:
    """Yield every so many keys, with their values."""
    for rank in range(0, db.key_count, stride):
        key = db.table.key_at(rank)
        yield key, db.table[key]


def _build(db: Database, updater: Updater, steps_max: int) -> int:
    """Store the rows of an index that nothing else uses; return the number of steps."""
    updater.capture_some(db)
    steps = 0
    while steps < steps_max and updater.has_work:
        updater.advance()
        steps += 1
    updater.abandon()
    return steps
