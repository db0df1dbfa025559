"""Computes goals: for each slot, the shard that should own it.

Guarantees: an even goal moves as few slots as possible, and takes them from the ends of ranges, so that the map which
clients load stays short.
Leaves to the caller: naming the slots that must not move.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Sequence

from kvservice.keyspace.slots import SLOTS
from kvservice.state_machine.shard_plan import HOME_SLOT


def even_goal(owners: bytes, active: Sequence[int], fixed: Collection[int] = ()) -> bytes:
    """Give the active shards equally many slots, as far as the ``fixed`` slots allow, which stay with their owners.

    A slot of a shard that is not active always moves.
    """
    counts = Counter(owners)
    kept = {slot for slot in (HOME_SLOT, *fixed) if owners[slot] in active}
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
    return bytes(goal)


def _shares(active: Sequence[int], counts: Counter[int], fixed_counts: Counter[int]) -> dict[int, int]:
    """Return how many slots each shard gets."""
    shares: dict[int, int] = {}
    # The shards with most slots get the remainder, which saves a move each.
    rest = sorted(active, key=lambda number: (-counts[number], number))
    while True:
        share, remainder = divmod(SLOTS - sum(shares.values()), len(rest))
        above = [number for number in rest if fixed_counts[number] > share]
        if not above:
            return shares | {number: share + (place < remainder) for place, number in enumerate(rest)}
        shares |= {number: fixed_counts[number] for number in above}
        rest = [number for number in rest if number not in above]
