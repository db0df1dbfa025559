"""The slots that this shard owns, and its copy of the plan. No other state decides who serves a slot.

The table is empty until `redan ctl shard prepare`. An empty table owns every slot, and sets no rule for commands.

Guarantees: the databases hold only keys of owned slots. A slot's epoch never decreases.
Leaves to the caller: calling ``changed`` after a change, and refusing commands for other slots.
"""

from __future__ import annotations

from collections.abc import Callable

import google_crc32c
import msgspec

from kvservice.keyspace.slots import SLOTS
from kvservice.state_machine.shard_plan import HOME, Plan
from kvservice.state_machine.tables.registry import Record, TableFormat, register


class ShardTable:
    """The ownership of slots."""

    def __init__(self) -> None:
        self.plan: Plan | None = None
        self.number = HOME
        """Of this shard."""
        self.owned: bytearray | None = None
        """For each slot, 1 if this shard owns it. None exactly if ``plan`` is None."""
        self.epochs: list[int] = []
        """For each slot, the epoch at which this shard last took it or gave it away; 0 if it never had it."""
        self.on_change: list[Callable[[], None]] = []
        """Called while the entry that changed the table is applied, and after a snapshot has replaced the table."""
        self._digest: int | None = 0

    def begin(self, number: int, plan: Plan, first_epoch: int) -> None:
        """Turn the rules on. Shard 0 starts with all slots, and any other with none."""
        self.number, self.plan = number, plan
        self.owned = bytearray([number == HOME]) * SLOTS
        self.epochs = [first_epoch if number == HOME else 0] * SLOTS
        self.changed()

    @property
    def is_at_goal(self) -> bool:
        """Whether this shard has nothing left to give or to take under its copy of the plan."""
        return self.plan is None or self.owned == self.plan.slots_of(self.number)

    def changed(self) -> None:
        """Notify the listeners."""
        self._digest = None
        for listener in self.on_change:
            listener()

    @property
    def digest(self) -> int:
        """A checksum of the table's content."""
        if self._digest is None:
            records = self.records()
            self._digest = 1 + int(google_crc32c.value(msgspec.msgpack.encode(records))) if records else 0
        return self._digest

    def records(self) -> list[Record]:
        """Return the plan and the ownership."""
        if self.plan is None or self.owned is None:
            return []
        return [["slots", self.number, self.plan.encode(), bytes(self.owned), [*self.epochs]]]

    def load(self, record: Record) -> None:
        """Load one record of a snapshot."""
        match record:
            case ["slots", int(number), bytes(plan), bytes(owned), list(epochs)] if len(owned) == len(epochs) == SLOTS:
                self.number, self.plan, self.owned, self.epochs = number, Plan.decode(plan), bytearray(owned), [*epochs]
            case _:
                raise ValueError("no record of a shard")
        self._digest = None

    def take(self, other: ShardTable) -> None:
        """Replace the content with that of another table."""
        self.number, self.plan, self.owned, self.epochs = other.number, other.plan, other.owned, other.epochs
        self.changed()


register(ShardTable, TableFormat("shard", 14, level=3))
