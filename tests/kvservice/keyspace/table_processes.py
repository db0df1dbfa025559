"""The parts of the table's tests that need a process of their own: ``python -m MODULE FUNCTION ARGUMENT...``."""

from __future__ import annotations

import sys
from collections.abc import Callable
from importlib import import_module
from itertools import count
from random import Random
from typing import Any

from kvservice.keyspace.key_table import KeyTable
from kvservice.keyspace.slots import slot_of
from kvservice.state_machine.digest import LISTS, Reading
from replication.feature_level import NEWEST_LEVEL
from tests.harness.inprocess import InProcess
from tests.kvservice.keyspace.table_model import LIMITS, NAMES, entries_of, exercise, limited


def fail_allocations(seed: int) -> None:
    """Run models in which each allocation of each change fails in turn; print how many changes were refused.

    The failures would also hit other threads, such as pytest's.
    """
    hooks, rng, refused = import_module("_testcapi"), Random(seed), 0

    def call(change: Any, *arguments: object) -> None:
        nonlocal refused
        table = change.__self__
        before = entries_of(table)
        # Shrinking ignores a failure, so the first one that is tried is not always the first allocation.
        for allocation in count(rng.choice((0, 0, 0, 1, 2, 3))):
            if _succeeds(hooks, allocation, rng.choice((0, allocation + 1)), change, arguments):
                break
            refused += 1
            table.check_invariants()
            assert entries_of(table) == before
        table.check_invariants()

    for names in NAMES:
        for limits in LIMITS:
            exercise((seed, names, limits), names, 160 if limits[0] > 100 else 60, limits, 300, call)
    print(refused)


def _succeeds(hooks: Any, first: int, end: int, change: Callable[..., object], arguments: tuple[object, ...]) -> bool:
    """Call a function while the allocations from ``first`` to ``end`` fail; with 0, all later ones too."""
    # A traceback needs the object of this frame, and the interpreter drops an exception if it cannot make that.
    sys._getframe()
    restore = hooks.remove_mem_hooks
    hooks.set_nomemory(first, end)
    try:
        change(*arguments)
    except MemoryError:
        restore()
        return False
    restore()
    return True


def print_replies(limits: int) -> None:
    """Run the same commands in every process, and print what must not depend on its secret or its buckets."""
    rng = Random(1)
    with limited(LIMITS[limits]):
        node = InProcess()
    keys = [name(number) for name in NAMES.values() for number in range(400)]
    for _ in range(3):
        for key in rng.choices(keys, k=3000):
            words = rng.choice(([b"SET", b"v"], [b"SET", b"1", b"EX", b"99"], [b"APPEND", b"1"], [b"GETDEL"], [b"TTL"]))
            print(node.run(words[0], key, *words[1:]))
        scanned, cursor = [], b""
        while cursor != b"0":
            reply: Any = node.run(b"SCAN", cursor, b"COUNT", b"20")
            cursor, page = reply
            print(cursor, sorted(page))
            scanned += page
        assert sorted(scanned) == sorted(node.databases[0].table)
        position = slot_of(b"{tag}") * LISTS
        for index in range(30):
            reading = Reading(node.databases, node.clock.stamp_ms, index)
            position = reading.rotate(position, NEWEST_LEVEL)
            print(position, reading.total)


def print_places() -> None:
    print([KeyTable().place_of(key) for key in (b"a", b"b", b"c")])


if __name__ == "__main__":
    globals()[sys.argv[1]](*map(int, sys.argv[2:]))
