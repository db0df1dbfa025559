"""Random keys, for RANDOMKEY and for eviction sampling.

``Sampler`` draws each key with equal probability, using prefix sums of the slot sizes that it reuses for a few thousand
draws. The draws are independent, because neighbours in a slot have similar ages: five neighbours tell an LRU policy
little more than one. ``draw_key`` keeps no state, and favours keys in small slots and in slots that follow empty ones.

Guarantees: a draw takes at most one pass over the slots and ``WALK_MAX`` keys of one slot. A dict has no random access,
so in a larger slot (one hash tag) only the keys near either end are drawn.
Leaves to the caller: checking whether the key has expired.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Callable, Mapping, Sequence
from itertools import accumulate, islice
from typing import Any, Final

from kvservice.keyspace.slots import SLOTS

RandRange = Callable[[int, int], int]
Fraction = Callable[[], float]
Slots = Sequence[Mapping[bytes, Any] | None]

WALK_MAX: Final = 2048
TRIES_MAX: Final = 8
DRAWS_MAX: Final = 4096
"""Draws before the sums are recomputed. That takes 0.5 ms, or an eighth of a microsecond per draw."""


class Sampler:
    """Draws keys uniformly from a list of slots. ``fraction()`` returns a random number in [0, 1)."""

    __slots__ = ("draws_left", "fraction", "slots", "sums")

    def __init__(self, fraction: Fraction) -> None:
        self.fraction = fraction
        self.slots: Slots = ()
        self.sums: list[int] = []
        """Keys in slots 0..i when the sums were taken."""
        self.draws_left = 0

    def draw(self, slots: Slots) -> bytes | None:
        """Return a random key, or None only if all slots are empty."""
        slot = self.draw_slot(slots)
        return None if slot is None else key_at(slots[slot], self.fraction())

    def draw_slot(self, slots: Slots) -> int | None:
        """Return a random non-empty slot, weighted by its number of keys; None only if all are empty."""
        if slots is not self.slots or self.draws_left <= 0:
            self._take_sums(slots)
        for _ in range(TRIES_MAX):
            self.draws_left -= 1
            slot = bisect_right(self.sums, int(self.fraction() * self.sums[-1]))
            if slot < SLOTS and slots[slot]:
                return slot
        # The sums are stale: most of the keys that they counted are gone.
        self._take_sums(slots)
        slot = bisect_right(self.sums, int(self.fraction() * self.sums[-1]))
        return slot if slot < SLOTS else None

    def _take_sums(self, slots: Slots) -> None:
        self.slots = slots
        self.sums = list(accumulate([len(keys) if keys else 0 for keys in slots]))
        self.draws_left = DRAWS_MAX


def draw_key(slots: Slots, randrange: RandRange) -> bytes | None:
    """Return a random key, or None only if all slots are empty."""
    for _ in range(TRIES_MAX):
        if keys := slots[randrange(0, SLOTS)]:
            return _key_of(keys, randrange)
    start = randrange(0, SLOTS)
    for slot in range(start, start + SLOTS):
        if keys := slots[slot & (SLOTS - 1)]:
            return _key_of(keys, randrange)
    return None


def _key_of(keys: Any, randrange: RandRange) -> bytes:
    return key_at(keys, randrange(0, 1 << 32) / (1 << 32))


def key_at(keys: Any, fraction: float) -> bytes:
    """Return the key that lies at a fraction, in [0, 1), of one slot that is not empty."""
    position = int(fraction * min(len(keys), 2 * WALK_MAX))
    from_end = position - WALK_MAX
    key: bytes = next(islice(keys, position, None) if from_end < 0 else islice(reversed(keys), from_end, None))
    return key
