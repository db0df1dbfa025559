"""The invariants of shards, checked whenever the first node of a shard has applied an entry.

    one owner        at most one shard owns a slot
    no slot is lost  a slot without an owner is in an outbox, for a shard that has not taken it yet
    only own keys    a shard stores keys only in slots that it owns, and no client is blocked there on any other
    epochs rise      no shard lowers the epoch of a slot, or takes a slot without raising it
    target has plan  slots are given only to a shard that has the same goal or a later one, and would not give them back
    plan is done     only when every shard owns exactly its goal, and has an empty outbox
    restore          the first two also hold if the logs of all shards are cut at any one timestamp, so a restore has
                     each key once. Unless clocks are set, the plan at that time also names every shard that has slots

Guarantees: a violation raises `RuleBroken` in the entry that causes it.
Leaves to the caller: naming the slots that clients use.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Sequence
from operator import lt
from typing import Final, NamedTuple

from kvservice.keyspace.slots import SLOTS, slot_of
from kvservice.simulation.rules import RuleBroken
from kvservice.state_machine.machine import Machine
from kvservice.state_machine.shard_plan import HOME, Plan
from kvservice.state_machine.tables.blocked_clients import BlockedClientTable
from kvservice.state_machine.tables.shards import ShardTable

EVERY_SLOT: Final = int.from_bytes(b"\1" * SLOTS, "little")
"""A set of slots is an integer with a byte for each slot."""
HISTORY: Final = 40
"""How many states of each shard are kept for restores."""


class Outbox(NamedTuple):
    """The name of a parcel."""

    target: int
    epoch: int
    slots: tuple[int, ...]


class Ownership(NamedTuple):
    """A copy of a shard's table."""

    plan: Plan | None
    owned: int
    epochs: Sequence[int]
    outbox: Outbox | None


def _set_of(slots: Sequence[int]) -> int:
    return sum(1 << 8 * slot for slot in slots)


def _first_of(slots: int) -> int:
    return (slots & -slots).bit_length() // 8


def _on_their_way(shards: Sequence[Ownership]) -> list[Outbox]:
    outboxes = [shard.outbox for shard in shards if shard.outbox is not None]
    return [outbox for outbox in outboxes if shards[outbox.target].epochs[outbox.slots[0]] < outbox.epoch]


def _check_owners(shards: Sequence[Ownership]) -> None:
    held = 0
    for slots in [shard.owned for shard in shards] + [_set_of(outbox.slots) for outbox in _on_their_way(shards)]:
        if held & slots:
            raise RuleBroken("one owner", f"slot {_first_of(held & slots)} is there twice")
        held |= slots
    if held != EVERY_SLOT:
        raise RuleBroken("no slot is lost", f"no shard has slot {_first_of(held ^ EVERY_SLOT)}")


def _check_planned(shards: Sequence[Ownership]) -> None:
    plan = shards[HOME].plan
    planned = {HOME} if plan is None else {shard.number for shard in plan.shards if shard.may_own}
    holders = {number for number, shard in enumerate(shards) if shard.owned or shard.outbox}
    if missing := (holders | {outbox.target for outbox in _on_their_way(shards)}) - planned:
        raise RuleBroken("plan names the owners", f"shard {min(missing)} has slots")


class ShardRules:
    """Checks the invariants of one run."""

    def __init__(self, count: int, used_slots: Sequence[int]) -> None:
        self.shards = [Ownership(None, EVERY_SLOT * (number == HOME), [0] * SLOTS, None) for number in range(count)]
        self.moves = 0
        """The number of parcels that have arrived."""
        self.restores = 0
        """The number of timestamps at which the logs were cut."""
        self.clocks_are_set = False
        """Whether a fault may set a clock."""
        self.used_slots = [*used_slots]
        self._indexes = [0] * count
        self._digests = [0] * count
        self._histories = [deque([(0, shard)], maxlen=HISTORY) for shard in self.shards]
        """The last states of each shard, each with the timestamp of the entry that led to it."""

    def holder_of(self, slot: int) -> int:
        """Return the shard that owns a slot, or to which it is on its way."""
        for number, shard in enumerate(self.shards):
            if shard.owned >> 8 * slot & 1:
                return number
        return next(outbox.target for outbox in _on_their_way(self.shards) if slot in outbox.slots)

    def applied(self, number: int, machine: Machine) -> bool:
        """Check a node's state after an entry; return whether the shard has given a parcel away with it."""
        if machine.index <= self._indexes[number]:
            return False
        self._indexes[number] = machine.index
        table = machine.tables.of(ShardTable)
        keys = [key for wait in machine.tables.of(BlockedClientTable).all() for key in wait.keys]
        for slot in self.used_slots:
            if not table.owns(slot):
                keys += [key for database in machine.databases for some in database.batches(slot) for key in some]
        if foreign := [key for key in keys if not table.owns(slot_of(key))]:
            raise RuleBroken("only own keys", f"shard {number} has or awaits {min(foreign)!r} without its slot")
        return self._record(number, machine)

    def paused(self, number: int, machine: Machine) -> bool:
        """Like ``applied``, within a committed entry. A step of a move in it may be answered before the entry ends."""
        table = machine.tables.of(ShardTable)
        is_new = machine.index > self._indexes[number] and table.digest != self._digests[number]
        return is_new and any(map(lt, self.shards[number].epochs, table.epochs)) and self._record(number, machine)

    def _record(self, number: int, machine: Machine) -> bool:
        table, before = machine.tables.of(ShardTable), self.shards[number]
        if table.digest == self._digests[number] or table.owned is None:
            return False
        self._digests[number] = table.digest
        parcel = table.outbox
        outbox = None if parcel is None else Outbox(parcel.target, parcel.epoch, tuple(parcel.slots))
        after = self.shards[number] = Ownership(
            table.plan, int.from_bytes(table.owned, "little"), [*table.epochs], outbox
        )
        _check_owners(self.shards)
        self._check_step(number, before, after)
        if number == HOME and before.plan is not None and after.plan is not None:
            self._check_plan(before.plan, after.plan)
        if after != before:
            self._histories[number].append((machine.clock.stamp_ms, after))
            self._check_restores(machine.clock.stamp_ms)
        return outbox not in (None, before.outbox)

    def _check_step(self, number: int, before: Ownership, after: Ownership) -> None:
        if after.epochs != before.epochs and any(map(lt, after.epochs, before.epochs)):
            raise RuleBroken("epochs rise", f"shard {number} lowers an epoch")
        for outbox in [shard.outbox for shard in self.shards if shard.outbox and shard.outbox.target == number]:
            if before.epochs[outbox.slots[0]] < outbox.epoch <= after.epochs[outbox.slots[0]]:
                self.moves += 1
        if after.outbox is not None and after.outbox != before.outbox:
            target = self.shards[after.outbox.target]
            if any(target.epochs[slot] >= after.outbox.epoch for slot in after.outbox.slots):
                raise RuleBroken("epochs rise", f"shard {number} gives slots away with an old epoch")
            # The entry may have brought a newer plan after GIVE.
            if target.plan is None or (before.plan is not None and target.plan.goal_version < before.plan.goal_version):
                raise RuleBroken("target has plan", f"shard {number} gives slots to shard {after.outbox.target}")

    def _check_restores(self, since_ms: int) -> None:
        """Cut the logs at each timestamp that a new state concerns. Those of shards that are ahead are among them."""
        since_ms = max(since_ms, *(history[0][0] for history in self._histories))
        for time_ms in sorted({ms for history in self._histories for ms, _state in history if ms >= since_ms}):
            shards = [next(state for ms, state in reversed(history) if ms <= time_ms) for history in self._histories]
            self.restores += 1
            try:
                _check_owners(shards)
                if not self.clocks_are_set:
                    _check_planned(shards)
            except RuleBroken as broken:
                raise RuleBroken("restore", f"at {time_ms}, {broken}") from None

    def _check_plan(self, before: Plan, plan: Plan) -> None:
        if not plan.is_done or (before.is_done and before.goal_version == plan.goal_version):
            return
        for number, shard in enumerate(self.shards):
            goal = int.from_bytes(bytes(owner == number for owner in plan.goal), "little")
            if shard.outbox is not None or shard.owned != goal:
                raise RuleBroken("plan is done", f"shard {number} is not at the goal of version {plan.goal_version}")
