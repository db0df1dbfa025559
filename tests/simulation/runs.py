"""Runs a simulation until it has done what a test is about.

Any change of the product's timing changes what a seed does. So a test must not expect that a run of a fixed length has
enough events of some kind.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from kvservice.simulation.world import World

CYCLES_MAX: Final = 20


def run_until(world: World, seconds_min: float, has_done_enough: Callable[[], object]) -> None:
    """Run for a virtual time, and then further cycles of faults and recovery until a condition is true."""
    world.run(seconds_min)
    for _ in range(CYCLES_MAX):
        if has_done_enough():
            return
        world.run(1.0)
    assert has_done_enough(), f"too little has happened in {CYCLES_MAX} further cycles: {dict(world.counts)}"
