"""Prints a hash of each of some simulated runs: ``PYTHONHASHSEED=0 python -m tests.simulation.trace_hashes [COUNT]``.

Equal hashes before and after a refactoring show that the simulated code does the same things in the same order. A hash
covers the time and number of every event, every applied entry and state digest, and the final random states. It leaves
out the names of functions, which a refactoring changes.
"""

import sys
from contextlib import closing
from hashlib import sha256
from heapq import heappop
from unittest.mock import patch

from kvservice.simulation import clock
from kvservice.simulation.conditions import ANY, Conditions
from kvservice.simulation.garbage import collecting_rarely
from kvservice.simulation.sharded_world import ShardedWorld
from kvservice.simulation.state import SimulatedState
from kvservice.simulation.world import World


def hash_of(seed, conditions=ANY):
    trace, apply = sha256(), SimulatedState.apply

    def next_event(queue):
        event = heappop(queue)
        trace.update(b"%d %d," % event[:2])
        return event

    def hash_and_apply(state, entry, batch):
        trace.update(b"%d %d %d %b" % (entry.index, entry.stamp_ms, state.machine.digests.value, entry.payload))
        return apply(state, entry, batch)

    with (
        patch.object(clock, "heappop", next_event),
        patch.object(SimulatedState, "apply", hash_and_apply),
        collecting_rarely(),
        closing((World if conditions.shards == 1 else ShardedWorld)(seed, conditions)) as world,
    ):
        world.run(1)
        trace.update(repr([each.random.getstate() for each in (world, *world.hosts.values())]).encode())
    return trace.hexdigest()[:16]


if __name__ == "__main__":
    for number in range(1, int(sys.argv[1] if sys.argv[1:] else 30) + 1):
        print(number, hash_of(number, ANY if number % 10 else Conditions(shards=3)), flush=True)
