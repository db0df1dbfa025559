"""Computes the goal of a new plan: for each slot, the shard that should own it.

Guarantees: an even goal moves as few slots as possible, and takes them from the ends of ranges, so that the map which
clients load stays short. No goal moves the slot of ``{home}``, or a pinned slot.
Leaves to the caller: pinning the slots that are too large to move, and writing the goal.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection
from typing import Final, NamedTuple

from kvservice.errors import PlanRefused
from kvservice.keyspace.slots import SLOTS
from kvservice.state_machine.shard_plan import HOME, HOME_SLOT, Plan

LARGE_SLOT_BYTES: Final = 4 * 1024 * 1024
"""A slot moves in one log entry on each side. Above this size, other clients of both shards notice the pause."""


class Goal(NamedTuple):
    """What a plan aims at."""

    by_slot: bytes
    active: frozenset[int]


def even_goal(plan: Plan, owners: bytes, active: Collection[int], pinned: Collection[int]) -> Goal:
    """Give the active shards equally many slots, as far as the pinned slots allow. Raise PlanRefused."""
    if HOME not in active:
        raise PlanRefused(f"shard {HOME} holds the plan, the users and the locks, and cannot be removed")
    _check_registered(plan, active)
    if stuck := sorted(slot for slot in pinned if owners[slot] not in active):
        raise PlanRefused(
            f"shard {owners[stuck[0]]} cannot leave without moving slot {stuck[0]}, which holds more than "
            f"{LARGE_SLOT_BYTES >> 20} MiB. That pauses both shards; allow it with --allow-pause"
        )
    kept = {HOME_SLOT, *pinned}
    counts = Counter(owners)
    shares = _shares(active, counts, Counter(owners[slot] for slot in kept))
    free = []
    for slot in reversed(range(SLOTS)):
        owner = owners[slot]
        if counts[owner] > shares.get(owner, 0) and slot not in kept:
            counts[owner] -= 1
            free.append(slot)
    goal = bytearray(owners)
    for number in sorted(active):
        for _ in range(shares[number] - counts[number]):
            goal[free.pop()] = number
    return Goal(bytes(goal), frozenset(active))


def _shares(active: Collection[int], counts: Counter[int], kept_counts: Counter[int]) -> dict[int, int]:
    """Return how many slots each shard gets."""
    shares: dict[int, int] = {}
    # The shards with most slots get the remainder, which saves a move each.
    rest = sorted(active, key=lambda number: (-counts[number], number))
    while True:
        share, remainder = divmod(SLOTS - sum(shares.values()), len(rest))
        above = [number for number in rest if kept_counts[number] > share]
        if not above:
            return shares | {number: share + (place < remainder) for place, number in enumerate(rest)}
        shares |= {number: kept_counts[number] for number in above}
        rest = [number for number in rest if number not in above]


def goal_with_move(plan: Plan, slots: Collection[int], target: int, pinned: Collection[int]) -> Goal:
    """Change the plan's goal for some slots. Raise PlanRefused."""
    _check_registered(plan, [target])
    goal = bytearray(plan.goal)
    for slot in set(slots) - {HOME_SLOT, *pinned}:
        goal[slot] = target
    return Goal(bytes(goal), frozenset({*plan.active, target}))


def goal_of_stop(plan: Plan, owners: bytes) -> Goal:
    """Leave every slot with its owner. A shard that was leaving stays if it still has slots."""
    return Goal(owners, frozenset({*plan.active, *owners}))


def _check_registered(plan: Plan, numbers: Collection[int]) -> None:
    if missing := sorted(number for number in numbers if plan.shard(number) is None):
        raise PlanRefused(
            f"shard {missing[0]} has not registered. Start its nodes with --shard {missing[0]} and --home, and see "
            "their logs if they run already"
        )
