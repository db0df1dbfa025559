"""The plan of a cluster with shards: which shards exist, and which shard each slot should be on.

Shard 0 writes the plan into its log, and the other shards copy it into theirs. It states a goal, not who owns a slot
now: only a shard's own table does that (state_machine/tables/shards).

Guarantees: a plan is immutable, and the goal names only active shards.
Leaves to the caller: changing the plan (commands/internal/shard_plans).
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from enum import StrEnum
from typing import Final

import msgspec

from kvservice.keyspace.slots import SLOTS, slot_of

SHARDS_MAX: Final = 32
HOME: Final = 0
"""The shard that holds the plan, the users, the leases and the locks. It is never removed."""
HOME_SLOT: Final = slot_of(b"{home}")
"""The slot of the keys that can be attached to a lease. It never leaves shard 0."""

_RUN: Final = re.compile(b"|".join(b"\\x%02x+" % value for value in range(256)))
"""Matches a run of equal bytes, many times faster than a back reference. It is used several times for each parcel."""


class ShardState(StrEnum):
    """The part that a shard has in the plan."""

    REGISTERED = "registered"
    """It has introduced itself, and has never been added."""
    ACTIVE = "active"
    LEAVING = "leaving"
    """The goal gives it no slot, but it may still own some, or have some on their way to it."""
    RETIRED = "retired"
    """It has left. It may be stopped and deleted, or added again."""


class Shard(msgspec.Struct, frozen=True):
    """One Raft group."""

    number: int
    cluster_id: str
    peer_addresses: tuple[str, ...]
    state: ShardState

    @property
    def may_own(self) -> bool:
        """Whether the shard can own slots or have parcels on their way."""
        return self.state in (ShardState.ACTIVE, ShardState.LEAVING)


class Plan(msgspec.Struct, frozen=True):
    """The shards, and the goal of each slot."""

    version: int
    """Rises with every change, also of an address."""
    shards: tuple[Shard, ...]
    """In the order of their numbers, which may have gaps."""
    goal: bytes
    """For each slot, the number of the shard that should own it."""
    goal_version: int
    """The version at which the goal or the set of active shards last changed."""
    is_done: bool
    """Whether every shard has reported that it owns exactly its part of the goal, and has an empty outbox."""
    holds: tuple[tuple[str, int], ...] = ()
    """The imports and exports that keep the goal as it is, each with the time at which its hold lapses."""

    def shard(self, number: int) -> Shard | None:
        """Return the shard with a number."""
        return next((shard for shard in self.shards if shard.number == number), None)

    @property
    def active(self) -> list[int]:
        """The numbers of the shards that the goal may name."""
        return [shard.number for shard in self.shards if shard.state is ShardState.ACTIVE]

    def slots_of(self, number: int) -> bytes:
        """Return for each slot 1 if the goal gives it to a shard, and otherwise 0."""
        return self.goal.translate(bytes(each == number for each in range(256)))

    def encode(self) -> bytes:
        """Return the plan as the log and snapshots store it."""
        return msgspec.msgpack.encode(self)

    @classmethod
    def decode(cls, encoded: bytes) -> Plan:
        """Return the plan that ``encode`` wrote. Raise ValueError."""
        plan = msgspec.msgpack.decode(encoded, type=cls)
        if len(plan.goal) != SLOTS or not set(plan.goal) <= set(plan.active):
            raise ValueError("the goal must give every slot to an active shard")
        return plan


def runs_of(by_slot: bytes | bytearray) -> Iterator[tuple[int, int, int]]:
    """Yield the first slot, the last slot and the value of each run of slots that have the same value."""
    return ((run.start(), run.end() - 1, by_slot[run.start()]) for run in _RUN.finditer(by_slot))
