"""How long a collection of a million elements holds the event loop up: ``python -m bench.features.large_collections``.

Each step is what the loop runs in one turn, on the state machine alone. Times are those of the processor, so a busy
machine counts for nothing; the longest of each kind of step is printed, in ms.
"""

from __future__ import annotations

import argparse
import random
import sys
from collections import defaultdict
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from time import thread_time
from typing import Any, Final

from kvservice.keyspace.expiry import expire_slice
from kvservice.keyspace.lazy_free import free_slice
from kvservice.keyspace.value_types import content_of
from kvservice.node.commands.registry import TABLE
from kvservice.process import gc_policy, lazy_freeing
from kvservice.protocol.reply import ErrorReply
from kvservice.snapshots.taking import SLICE_KEYS
from kvservice.state_machine.machine import Machine
from kvservice.structures import Collection, Hash, List, Set, SortedSet

HOLD_MS_MAX: Final = 10.0
START_MS: Final = 1_700_000_000_000


def new_machine() -> Machine:
    """Return an empty state."""
    machine = Machine(TABLE, 16, random.Random)
    machine.begin_entry(1, 1, START_MS, b"")
    return machine


def filled(value_class: type[Collection], count: int) -> Collection:
    """Return a collection whose members and values have 10 bytes."""
    names = [b"%010d" % number for number in range(count)]
    items: list[Any] = names
    if value_class is Hash:
        items = [(name, name) for name in names]
    elif value_class is SortedSet:
        items = [(name, float(number * 7919 % count)) for number, name in enumerate(names)]
    value = value_class()
    value.extend(items)
    return value


class Holds:
    """The longest time that each kind of step took."""

    def __init__(self) -> None:
        self.longest_ms: dict[str, float] = defaultdict(float)

    @contextmanager
    def step(self, name: str) -> Iterator[None]:
        """Measure what is done inside."""
        started = thread_time()
        yield
        self.longest_ms[name] = max(self.longest_ms[name], (thread_time() - started) * 1000)


def reap(machine: Machine, holds: Holds) -> None:
    """Free what was dropped, as the server does."""
    more = True
    while more:
        with holds.step("freeing"):
            more = free_slice(machine.databases, lazy_freeing.SLICE_KEYS)


def send(machine: Machine, line: str) -> None:
    """Run a command."""
    args = line.encode().split()
    [reply] = machine.execute(0, TABLE.spec_for(args), [args])
    assert not isinstance(reply, ErrorReply), reply


def measure(value_class: type[Collection], count: int) -> Holds:
    """Do to a large collection whatever is done to any key."""
    holds, machine = Holds(), new_machine()
    db = machine.databases[0]

    def command(line: str) -> None:
        with holds.step(line.split()[0]):
            send(machine, line)
        reap(machine, holds)

    db.set(b"key", filled(value_class, count))
    with holds.step("digest"):
        content_of(db.get(b"key"))  # type: ignore[arg-type]
    if value_class is List:
        # Only a change at an end keeps the digest of a list up to date.
        send(machine, f"LSET key {count // 2} other")
        with holds.step("digest"):
            content_of(db.get(b"key"))  # type: ignore[arg-type]
    _snapshot(machine, holds)
    # Each of these drops a collection that has a million elements, the last one its only copy.
    command("COPY key copy")
    command("RENAME key other")
    command("COPY other copy REPLACE")
    command("SET copy 1")
    command("COPY other copy REPLACE")
    command("DEL copy")
    command("COPY other copy")
    command("PEXPIRE copy 1")
    machine.begin_entry(2, 1, START_MS + 1000, b"")
    with holds.step("expiry"):
        expire_slice(machine.databases, machine.clock.stamp_ms, 100)
    reap(machine, holds)
    command("FLUSHALL")
    return holds


def _snapshot(machine: Machine, holds: Holds) -> None:
    """Take a snapshot, and load it as a new member does."""
    fresh = new_machine()
    loader = fresh.loader()
    walk = machine.begin_walk()
    while True:
        with holds.step("snapshot, a slice"):
            chunk = walk.next_slice(SLICE_KEYS)
        if chunk is None:
            break
        with holds.step("loading, a chunk"):
            loader.load(chunk)
    machine.snapshot = None
    assert content_of(fresh.databases[0].get(b"key")) == content_of(machine.databases[0].get(b"key"))  # type: ignore[arg-type]
    reap(machine, holds)


def main(say: Callable[[str], object]) -> int:
    """Print the figures of each type; return 1 if something took too long."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--elements", type=int, default=1_000_000)
    count = parser.parse_args().elements
    longest_ms = 0.0
    for value_class in (Hash, List, Set, SortedSet):
        steps = measure(value_class, count).longest_ms
        longest_ms = max(longest_ms, *steps.values())
        say(f"{value_class.__name__}: " + ", ".join(f"{step} {taken_ms:.1f}" for step, taken_ms in steps.items()))
    return int(longest_ms > HOLD_MS_MAX)


if __name__ == "__main__":
    gc_policy.settle()
    sys.exit(main(print))
