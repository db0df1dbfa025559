"""Under simulated faults no move is undone, no job is stranded, and no put-back undoes a deletion or a TTL."""

from __future__ import annotations

from unittest.mock import patch

import pytest

from kvservice.simulation.conditions import Conditions
from kvservice.simulation.rules import RuleBroken
from kvservice.simulation.safe_queues import Mover
from kvservice.simulation.world import World
from kvservice.state_machine.tables import blocked_clients
from kvservice.state_machine.tables.popped_keys import Origin
from tests.harness.sizes import first_in_ci
from tests.simulation.runs import run_until

KILLED = Conditions(3, ("kill",), 700_000, 100_000, movers=3)
FAULTY = KILLED._replace(faults=("kill", "transfer", "partition", "long absence", "snapshot"))


def stranded_jobs(world):
    mover = next(client for client in world.clients if isinstance(client, Mover))
    shared = mover.shared
    run_until(world, 10, lambda: min(len(shared.found), len(shared.given_up), len(shared.cancelled)) > 10)
    machines = [host.process.machine for host in world.hosts.values() if host.process is not None]
    return shared.stranded(max(machines, key=lambda machine: machine.index), mover.db)


@pytest.mark.slow
@pytest.mark.parametrize("seed", first_in_ci([0, 1], 1))
def test_no_job_is_stranded_when_simulated_nodes_are_killed(seed):
    assert stranded_jobs(World(seed, KILLED._replace(fronts=bool(seed % 2)))) == []


@pytest.mark.slow
@pytest.mark.parametrize("seed", first_in_ci([3, 2], 1))
def test_moves_and_deletions_are_final_under_simulated_faults(seed):
    stranded_jobs(World(seed, FAULTY._replace(fronts=bool(seed % 2))))


@pytest.mark.nightly
def test_simulator_finds_stranded_jobs_if_a_push_serves_every_move_at_once():
    with patch.object(blocked_clients, "of_leader", lambda _term: b""):
        assert any(stranded_jobs(World(seed, KILLED)) for seed in range(10))


@pytest.mark.nightly
def test_simulator_finds_deleted_elements_that_are_put_back():
    with patch.object(Origin, "is_gone", lambda *_: False), pytest.raises(RuleBroken, match="has returned after"):
        [stranded_jobs(World(seed, FAULTY)) for seed in range(10)]
