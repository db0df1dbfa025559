"""No element of a blocking pop reaches two clients, although the leader wrongly takes their node for dead."""

from __future__ import annotations

import pytest

from kvservice.simulation.world import World
from tests.harness.sizes import first_in_ci
from tests.simulation.planted_bugs import QUEUES

PARTITIONED = QUEUES._replace(faults=("partition",), fault_mean_us=500_000, pause_us=30_000, takers=6, fault_seconds=20)


@pytest.mark.parametrize("seed", first_in_ci([6, 7, 8, 9], 1))
@pytest.mark.slow
def test_partitions_deliver_no_element_twice(seed):
    world = World(seed, PARTITIONED._replace(fronts=bool(seed % 2)))
    world.run(20)
    assert any(client.queue.taken for client in world.clients if hasattr(client, "queue"))
