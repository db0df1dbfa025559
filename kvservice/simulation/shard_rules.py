"""The invariants of shards, checked whenever the first node of a shard has applied an entry.

    one owner        at most one shard owns a slot
    no slot is lost  a slot without an owner is in an outbox, for a shard that has not taken it yet
    only own keys    a shard stores keys only in slots that it owns
    epochs rise      no shard lowers the epoch of a slot, or takes a slot without raising it
    target has plan  slots are given only to a shard that has the same goal or a later one, and would not give them back
    plan is done     only when every shard owns exactly its goal, and has an empty outbox
    time of a move   the timestamps of giving, taking and forgetting a parcel do not decrease, so that the logs of all
                     shards, cut at any one time, have each slot once

Guarantees: a violation raises `RuleBroken` in the entry that causes it.
Leaves to the caller: naming the slots that clients use.
"""

from __future__ import annotations

from collections.abc import Sequence
from operator import lt
from typing import Final, NamedTuple

from kvservice.keyspace.slots import SLOTS
from kvservice.simulation.rules import RuleBroken
from kvservice.state_machine.machine import Machine
from kvservice.state_machine.shard_plan import HOME, Plan
from kvservice.state_machine.tables.shards import ShardTable

EVERY_SLOT: Final = int.from_bytes(b"\1" * SLOTS, "little")
"""A set of slots is an integer with a byte for each slot."""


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


class ShardRules:
    """Checks the invariants of one run."""

    def __init__(self, count: int, used_slots: Sequence[int]) -> None:
        self.shards = [Ownership(None, EVERY_SLOT * (number == HOME), [0] * SLOTS, None) for number in range(count)]
        self.moves = 0
        """The number of parcels that have arrived."""
        self._used_slots = used_slots
        self._indexes = [0] * count
        self._digests = [0] * count
        self._stamps_ms: dict[Outbox, int] = {}
        """For each parcel in an outbox, the timestamp of its last step."""

    def applied(self, number: int, machine: Machine) -> bool:
        """Check a node's state after an entry; return whether the shard has given a parcel away with it."""
        if machine.index <= self._indexes[number]:
            return False
        self._indexes[number] = machine.index
        table, before = machine.tables.of(ShardTable), self.shards[number]
        for slot in self._used_slots if table.owned is not None else ():
            if not (table.owned and table.owned[slot]) and (keys := machine.databases[0].values[slot]):
                raise RuleBroken("only own keys", f"shard {number} has {min(keys)!r} without its slot {slot}")
        if table.digest == self._digests[number] or table.owned is None:
            return False
        self._digests[number] = table.digest
        parcel = table.outbox
        outbox = None if parcel is None else Outbox(parcel.target, parcel.epoch, tuple(parcel.slots))
        after = self.shards[number] = Ownership(
            table.plan, int.from_bytes(table.owned, "little"), [*table.epochs], outbox
        )
        self._check_owners()
        self._check_step(number, before, after, machine.clock.stamp_ms)
        if number == HOME and before.plan is not None and after.plan is not None:
            self._check_plan(before.plan, after.plan)
        return outbox not in (None, before.outbox)

    def _has_arrived(self, outbox: Outbox) -> bool:
        return self.shards[outbox.target].epochs[outbox.slots[0]] >= outbox.epoch

    def _check_owners(self) -> None:
        on_their_way = [shard.outbox for shard in self.shards if shard.outbox and not self._has_arrived(shard.outbox)]
        held = 0
        for slots in [shard.owned for shard in self.shards] + [_set_of(outbox.slots) for outbox in on_their_way]:
            if held & slots:
                raise RuleBroken("one owner", f"slot {_first_of(held & slots)} is there twice")
            held |= slots
        if held != EVERY_SLOT:
            raise RuleBroken("no slot is lost", f"no shard has slot {_first_of(held ^ EVERY_SLOT)}")

    def _check_step(self, number: int, before: Ownership, after: Ownership, stamp_ms: int) -> None:
        if after.epochs != before.epochs and any(map(lt, after.epochs, before.epochs)):
            raise RuleBroken("epochs rise", f"shard {number} lowers an epoch")
        for outbox in [shard.outbox for shard in self.shards if shard.outbox and shard.outbox.target == number]:
            if before.epochs[outbox.slots[0]] < outbox.epoch <= after.epochs[outbox.slots[0]]:
                self.moves += 1
                self._advance(outbox, "taken", stamp_ms)
        if before.outbox is not None and after.outbox != before.outbox:
            self._advance(before.outbox, "forgotten", stamp_ms)
            del self._stamps_ms[before.outbox]
        if after.outbox is not None and after.outbox != before.outbox:
            self._stamps_ms[after.outbox] = stamp_ms
            target = self.shards[after.outbox.target]
            if any(target.epochs[slot] >= after.outbox.epoch for slot in after.outbox.slots):
                raise RuleBroken("epochs rise", f"shard {number} gives slots away with an old epoch")
            # The entry may have brought a newer plan after GIVE.
            if target.plan is None or (before.plan is not None and target.plan.goal_version < before.plan.goal_version):
                raise RuleBroken("target has plan", f"shard {number} gives slots to shard {after.outbox.target}")

    def _advance(self, outbox: Outbox, step: str, stamp_ms: int) -> None:
        if (early_ms := self._stamps_ms[outbox] - stamp_ms) > 0:
            raise RuleBroken("time of a move", f"slot {outbox.slots[0]} is {step} {early_ms} ms before the last step")
        self._stamps_ms[outbox] = stamp_ms

    def _check_plan(self, before: Plan, plan: Plan) -> None:
        if not plan.is_done or (before.is_done and before.goal_version == plan.goal_version):
            return
        for number, shard in enumerate(self.shards):
            goal = int.from_bytes(bytes(owner == number for owner in plan.goal), "little")
            if shard.outbox is not None or shard.owned != goal:
                raise RuleBroken("plan is done", f"shard {number} is not at the goal of version {plan.goal_version}")
