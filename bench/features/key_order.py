"""What keys in order cost: ``python -m bench.features.key_order``.

A million random keys are put in order. Then new keys are stored, old ones overwritten, and the new ones removed: 500 at
a time, with the order and without. Times are processor time a key, medians of all such groups.
"""

from __future__ import annotations

import argparse
import gc
from collections.abc import Callable, Iterator
from itertools import chain
from random import Random
from statistics import median
from sys import getsizeof
from time import thread_time
from typing import Any, Final

from bench.lib.experiment import Cell, Table, print_and_save
from kvservice.commands.strings.strings import set_pairs
from kvservice.keyspace.database import Clock, Database
from kvservice.state_machine.context import Context
from replication.feature_level import NEWEST_LEVEL

GROUP: Final = 500
SLICE_KEYS: Final = 200


def microseconds(act: Callable[[list[Any]], object], items: list[Any]) -> float:
    """Return the usual time for an item."""
    spent: list[float] = []
    for start in range(0, len(items), GROUP):
        group = items[start : start + GROUP]
        started = thread_time()
        act(group)
        spent.append((thread_time() - started) / len(group))
    return median(spent) * 1e6


def slices(db: Database) -> Iterator[float]:
    """Put the keys in order; yield the seconds of each slice."""
    order = None
    while order is None:
        started = thread_time()
        order = db.in_order(SLICE_KEYS)
        yield thread_time() - started


def main() -> None:
    """Measure and print a table."""
    parser = argparse.ArgumentParser(prog="python -m bench.features.key_order", description=__doc__)
    parser.add_argument("--keys", type=int, default=1_000_000)
    count, rng = parser.parse_args().keys, Random(1)
    keys, new = ([b"user:%016x" % rng.getrandbits(60) for _ in range(each)] for each in (count, count // 10))
    db = Database(0, Clock())
    context = Context(db.clock, [db], Random)
    context.tables.feature_level.raise_to(NEWEST_LEVEL)

    def set_all(pairs: list[tuple[bytes, bytes]]) -> None:
        set_pairs(context, [b"MSET", *chain.from_iterable(pairs)])

    set_all([(key, b"v") for key in keys])

    def changes() -> list[Cell]:
        return [
            microseconds(set_all, [(key, b"v") for key in new]),
            microseconds(set_all, [(key, b"w") for key in keys[: len(new)]]),
            microseconds(lambda gone: [*map(db.delete, gone)], new),
        ]

    without: list[Cell] = ["without", *changes(), None, None]
    seconds, order = sum(slices(db)), db.in_order()
    assert order is not None
    size = (getsizeof(order.blocks) + sum(map(getsizeof, order.blocks))) / count
    head = ["Index", "New key, µs", "Overwrite, µs", "Delete, µs", "Building it, s", "Bytes/key"]
    print_and_save("key_order", Table("", head, [without, ["with", *changes(), seconds, size]]))


if __name__ == "__main__":
    gc.disable()
    main()
