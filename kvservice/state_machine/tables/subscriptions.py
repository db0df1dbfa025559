"""How many clients of each node subscribe to what: part of the replicated state.

So every node gives the number of all who hear a message, and a message in the log has one place among them. Which
clients they are, only their own node knows (dispatch/clients/pubsub).

A name stands with the letter of its kind in front: a channel, a pattern, or a channel of a shard. A node tells how many
clients each name has now, in commands that it counts; one that comes late, behind a later one, changes nothing.

Leaves to the caller: telling again if the cluster took the node to be gone (``on_forgotten``).
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Final

import google_crc32c

from kvservice.errors import Overloaded
from kvservice.state_machine.tables.registry import Form, Record, register

CHANNEL: Final = b"c"
PATTERN: Final = b"p"
SHARD: Final = b"s"

BYTES_MAX: Final = 64 * 1024 * 1024
NAME_BYTES: Final = 140
"""What a name costs besides its text: in two dicts, with its count."""


class Subscriptions:
    """All that there are."""

    def __init__(self) -> None:
        self.lives: dict[bytes, dict[bytes, int]] = {}
        """For each start of a node, how many clients each name has."""
        self.numbers: dict[bytes, int] = {}
        """The last command of each start of a node."""
        self.totals: dict[bytes, int] = {}
        """How many clients of all nodes each name has."""
        self.patterns: dict[bytes, int] = {}
        """Those of patterns, without the letter."""
        self.bytes_used = 0
        self._digest = 0
        self.on_heard: Callable[[bytes, int], None] = lambda _life, _number: None
        """Told which command of which start of a node was taken."""
        self.on_forgotten: Callable[[bytes], None] = lambda _life: None
        """Told the start of a node of which nothing is known any more."""
        self.on_taken: Callable[[], None] = lambda: None
        """Told when the content was replaced by that of another table."""

    def hear(self, life: bytes, number: int, names: Sequence[bytes], counts: Sequence[int]) -> None:
        """Take over how many clients of a node some names have now. Raise Overloaded."""
        if number > self.numbers.get(life, 0):
            if self.bytes_used + sum(map(len, names)) + NAME_BYTES * len(names) > BYTES_MAX:
                raise Overloaded("too many channels have subscribers")
            self._number(life, number)
            for name, count in zip(names, counts, strict=True):
                self._set(life, name, count)
        self.on_heard(life, number)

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
        for table, key in ((self.totals, name), (self.patterns, name[1:]))[: 1 + name.startswith(PATTERN)]:
            if total:
                table[key] = total
            else:
                table.pop(key, None)

    def forget(self, life: bytes) -> None:
        """Forget a start of a node with all its clients."""
        if life in self.lives:
            for name in [*self.lives[life]]:
                self._set(life, name, 0)
            self._digest -= google_crc32c.value(b"%b%d" % (life, self.numbers[life]))
            del self.lives[life], self.numbers[life]
        self.on_forgotten(life)

    def count(self, kind: bytes) -> int:
        """Return how many names of a kind have subscribers."""
        return sum(name.startswith(kind) for name in self.totals)

    # -- as a part of the state ---------------------------------------------------------------------------------------

    @property
    def digest(self) -> int:
        """A number that differs when the content differs."""
        return self._digest

    def records(self) -> list[Record]:
        """Return a record for each start of a node, and one for each of its names."""
        records: list[Record] = [[life, number] for life, number in self.numbers.items()]
        return records + [[life, name, count] for life, names in self.lives.items() for name, count in names.items()]

    def load(self, record: Record) -> None:
        """Add what a snapshot has."""
        match record:
            case [bytes(life), int(number)] if life not in self.numbers:
                self._number(life, number)
            case [bytes(life), bytes(name), int(count)] if life in self.lives and count > 0:
                self._set(life, name, count)
            case _:
                raise ValueError("no subscription")

    def take(self, other: Subscriptions) -> None:
        """Hold what another table holds."""
        self.lives, self.numbers, self.totals, self.patterns = other.lives, other.numbers, other.totals, other.patterns
        self.bytes_used, self._digest = other.bytes_used, other._digest
        self.on_taken()


register(Subscriptions, Form("subscriptions", 7, level=2))
