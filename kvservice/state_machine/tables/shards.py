"""The slots that this shard owns, and its copy of the plan. No other state decides who serves a slot.

The table is empty until `redan ctl shard prepare`. An empty table owns every slot, and sets no rule for commands.

Slots move in parcels (commands/internal/shard_moves). A parcel stays in the source's outbox until the target has it.
The target collects its chunks in an inbox for that source.

Guarantees: the databases hold only keys of owned slots. A slot's epoch never decreases.
Leaves to the caller: calling ``changed`` after a change, and refusing commands for other slots.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from struct import pack, unpack
from typing import NamedTuple

import google_crc32c
import msgspec
from msgspec.structs import replace

from kvservice.keyspace.slots import NO_SLOT, SLOTS, slot_of
from kvservice.state_machine.shard_plan import HOME, Plan
from kvservice.state_machine.tables.registry import Record, TableFormat, register
from replication.wiring import unconnected


def pack_slots(slots: Sequence[int]) -> bytes:
    """Return slot numbers as the log stores them."""
    return pack(f">{len(slots)}H", *slots)


def unpack_slots(packed: bytes) -> tuple[int, ...]:
    """Return the slot numbers that ``pack_slots`` wrote."""
    return unpack(f">{len(packed) // 2}H", packed)


class Parcel(NamedTuple):
    """Slots that this shard has given away, with their content (state_machine/parcels)."""

    target: int
    epoch: int
    slots: tuple[int, ...]
    given_ms: int
    """The timestamp of GIVE."""
    checksum: bytes
    """Of the chunks. Both may differ between nodes, so the digest leaves them out."""
    chunks: list[bytes]


class Inbox(NamedTuple):
    """The first chunks of a parcel."""

    name: bytes
    """Identifies the parcel and its encoding."""
    chunks: list[bytes]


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
        self.outbox: Parcel | None = None
        self.inboxes: dict[int, Inbox] = {}
        """By source."""
        self.on_move: list[Callable[[Sequence[int]], None]] = []
        """Called with the slots that have just been given away or taken, before ``on_change``."""
        self.on_part: Callable[[], None] = unconnected()
        """Called when an inbox has got a chunk."""
        self.on_early: Callable[[int], None] = unconnected()
        """Called with a timestamp that the log must reach before a move can go on."""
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
        return self.plan is None or (
            self.outbox is None and bytes(self.owned or b"") == self.plan.slots_of(self.number)
        )

    @property
    def has_slots(self) -> bool:
        """Whether this shard has a plan and owns any slot."""
        return self.owned is not None and 1 in self.owned

    @property
    def lacks_slots(self) -> bool:
        """Whether any slot is on another shard, or on its way there."""
        return self.owned is not None and 0 in self.owned

    def owns(self, slot: int) -> bool:
        """Return whether this shard serves a slot."""
        return self.owned is None or bool(self.owned[slot])

    def slot_for(self, keys: Sequence[bytes]) -> int:
        """Return the slot to record with the answer to a command: that of its first key, once there is a plan."""
        return slot_of(keys[0]) if keys and self.plan is not None else NO_SLOT

    # -- moves --------------------------------------------------------------------------------------------------------

    def give(self, parcel: Parcel) -> None:
        """Put a parcel into the empty outbox, and stop owning its slots."""
        self.outbox = parcel
        self._move(parcel.slots, parcel.epoch, is_owned=False)

    def forget(self) -> None:
        """Empty the outbox."""
        self.outbox = None
        self.changed()

    def receive(self, source: int, inbox: Inbox, chunk: bytes) -> None:
        """Append a chunk to an inbox, which replaces any other one of its source."""
        inbox.chunks.append(chunk)
        self.inboxes[source] = inbox
        self._digest = None
        self.on_part()

    def own(self, source: int, slots: Sequence[int], epoch: int) -> None:
        """Own the slots of a parcel that has been loaded."""
        self.inboxes.pop(source, None)
        self._move(slots, epoch, is_owned=True)

    def _move(self, slots: Sequence[int], epoch: int, *, is_owned: bool) -> None:
        assert self.owned is not None
        for slot in slots:
            self.owned[slot], self.epochs[slot] = is_owned, epoch
        for listener in self.on_move:
            listener(slots)
        self.changed()

    # -- listeners, snapshots and digest ------------------------------------------------------------------------------

    def changed(self) -> None:
        """Notify the listeners."""
        self._digest = None
        for listener in self.on_change:
            listener()

    def set_back(self, by_ms: int, _to_ms: int) -> None:
        """Let each hold of the plan keep its remaining time. The time is not set back while there is a parcel."""
        if self.plan is not None and self.plan.holds and self.number == HOME:
            holds = tuple((name, until_ms - by_ms) for name, until_ms in self.plan.holds)
            self.plan = replace(self.plan, version=self.plan.version + 1, holds=holds)
            self.changed()

    @property
    def digest(self) -> int:
        """A checksum of the table's content."""
        if self._digest is None:
            outbox = None if self.outbox is None else self.outbox[:4]
            inboxes = [(source, inbox.name, len(inbox.chunks)) for source, inbox in sorted(self.inboxes.items())]
            content = msgspec.msgpack.encode([self._ownership(), outbox, inboxes])
            self._digest = 0 if self.plan is None else 1 + int(google_crc32c.value(content))
        return self._digest

    def records(self) -> list[Record]:
        """Return the plan and the ownership, then the outbox and the inboxes with one record for each chunk."""
        records = self._ownership()
        if (parcel := self.outbox) is not None:
            slots = pack_slots(parcel.slots)
            records.append(["outbox", parcel.target, parcel.epoch, slots, parcel.given_ms, parcel.checksum])
            records += [["out", chunk] for chunk in parcel.chunks]
        for source, inbox in sorted(self.inboxes.items()):
            records += [["in", source, inbox.name, chunk] for chunk in inbox.chunks]
        return records

    def _ownership(self) -> list[Record]:
        if self.plan is None or self.owned is None:
            return []
        return [["slots", self.number, self.plan.encode(), bytes(self.owned), [*self.epochs]]]

    def load(self, record: Record) -> None:
        """Load one record of a snapshot."""
        match record:
            case ["slots", int(number), bytes(plan), bytes(owned), list(epochs)] if len(owned) == len(epochs) == SLOTS:
                self.number, self.plan, self.owned, self.epochs = number, Plan.decode(plan), bytearray(owned), [*epochs]
            case ["outbox", int(target), int(epoch), bytes(slots), int(given_ms), bytes(checksum)]:
                self.outbox = Parcel(target, epoch, unpack_slots(slots), given_ms, checksum, [])
            case ["out", bytes(chunk)] if self.outbox is not None:
                self.outbox.chunks.append(chunk)
            case ["in", int(source), bytes(name), bytes(chunk)]:
                self.inboxes.setdefault(source, Inbox(name, [])).chunks.append(chunk)
            case _:
                raise ValueError("invalid shard record")
        self._digest = None

    def take(self, other: ShardTable) -> None:
        """Replace the content with that of another table."""
        self.number, self.plan, self.owned, self.epochs = other.number, other.plan, other.owned, other.epochs
        self.outbox, self.inboxes = other.outbox, other.inboxes
        self.changed()


register(ShardTable, TableFormat("shard", 14, level=3))
