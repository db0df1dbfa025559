"""The number of subscribers of each channel and pattern on each node, as replicated state.

With these counts, every node can report how many clients in the cluster receive a message, and subscriptions are
ordered with the messages in the log. Only a client's own node knows who it is (dispatch/clients/pubsub).

A name is prefixed with a letter for its kind: channel, pattern or shard channel. A node reports its current counts in
numbered commands, and a report that arrives after a later one is ignored.

Leaves to the caller: reporting again if the cluster presumed the node dead (``on_forgotten``).
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Sequence
from typing import Final

import google_crc32c

from kvservice.errors import Overloaded
from kvservice.protocol.name_indexes import PatternIndex
from kvservice.state_machine.tables.registry import Record, TableFormat, register
from replication.wiring import unconnected

CHANNEL: Final = b"c"
PATTERN: Final = b"p"
SHARD: Final = b"s"

BYTES_MAX: Final = 64 * 1024 * 1024
NAME_BYTES: Final = 140
"""The overhead of a name: entries in two dicts, and its count."""


class Subscriptions:
    """The subscriber counts of the whole cluster."""

    def __init__(self) -> None:
        self.lives: dict[bytes, dict[bytes, int]] = {}
        """Subscriber counts by node incarnation (one start of its process) and name."""
        self.numbers: dict[bytes, int] = {}
        """The number of the last report of each node incarnation."""
        self.totals: dict[bytes, int] = {}
        """Cluster-wide subscriber counts by name."""
        self.patterns: PatternIndex[int] = PatternIndex()
        """The same for patterns only, without the prefix letter."""
        self._kinds: Counter[bytes] = Counter()
        """The number of names in ``totals`` of each kind."""
        self.bytes_used = 0
        self._digest = 0
        self.on_report: Callable[[bytes, int], None] = unconnected()
        """Called with the node incarnation and number of each applied report."""
        self.on_forgotten: Callable[[bytes], None] = unconnected()
        """Called with a node incarnation whose subscriptions were removed."""
        self.on_taken: Callable[[], None] = unconnected()
        """Called after ``take`` has replaced the content."""

    def apply_report(self, life: bytes, number: int, names: Sequence[bytes], counts: Sequence[int]) -> None:
        """Apply a node's report of the current subscriber counts of some names. Raise Overloaded."""
        if number > self.numbers.get(life, 0):
            if self.bytes_used + sum(map(len, names)) + NAME_BYTES * len(names) > BYTES_MAX:
                raise Overloaded("too many channels have subscribers")
            self._number(life, number)
            for name, count in zip(names, counts, strict=True):
                self._set(life, name, count)
        self.on_report(life, number)

    def _number(self, life: bytes, number: int) -> None:
        self._digest += google_crc32c.value(b"%b%d" % (life, number)) - (
            google_crc32c.value(b"%b%d" % (life, self.numbers[life])) if life in self.numbers else 0
        )
        self.numbers[life] = number
        self.lives.setdefault(life, {})

    def _set(self, life: bytes, name: bytes, count: int) -> None:
        names = self.lives[life]
        before = names.pop(name, 0)
        if count:
            names[name] = count
        self.bytes_used += (bool(count) - bool(before)) * (NAME_BYTES + len(name))
        self._digest += (count - before) * google_crc32c.value(life + name)
        total = self.totals.get(name, 0) + count - before
        self._kinds[name[:1]] += bool(total) - (name in self.totals)
        for table, key in ((self.totals, name), (self.patterns, name[1:]))[: 1 + name.startswith(PATTERN)]:
            if total:
                table[key] = total
            else:
                table.pop(key, None)

    def forget(self, life: bytes) -> None:
        """Remove all subscriptions of a node incarnation."""
        if life in self.lives:
            for name in [*self.lives[life]]:
                self._set(life, name, 0)
            self._digest -= google_crc32c.value(b"%b%d" % (life, self.numbers[life]))
            del self.lives[life], self.numbers[life]
        self.on_forgotten(life)

    def count(self, kind: bytes) -> int:
        """Return how many names of a kind have subscribers."""
        return self._kinds[kind]

    # -- snapshots and digest -----------------------------------------------------------------------------------------

    @property
    def digest(self) -> int:
        """A checksum of the table's content."""
        return self._digest

    def records(self) -> list[Record]:
        """Return a record for each node incarnation, and one for each of its names."""
        records: list[Record] = [[life, number] for life, number in self.numbers.items()]
        return records + [[life, name, count] for life, names in self.lives.items() for name, count in names.items()]

    def load(self, record: Record) -> None:
        """Load one record of a snapshot."""
        match record:
            case [bytes(life), int(number)] if life not in self.numbers:
                self._number(life, number)
            case [bytes(life), bytes(name), int(count)] if life in self.lives and count > 0:
                self._set(life, name, count)
            case _:
                raise ValueError("no subscription")

    def take(self, other: Subscriptions) -> None:
        """Replace the content with that of another table."""
        self.lives, self.numbers, self.totals, self.patterns = other.lives, other.numbers, other.totals, other.patterns
        self._kinds, self.bytes_used, self._digest = other._kinds, other.bytes_used, other._digest
        self.on_taken()


register(Subscriptions, TableFormat("subscriptions", 7, level=2))
