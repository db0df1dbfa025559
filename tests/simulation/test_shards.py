"""Several shards under faults, while slots move; and the mistakes that these runs must find."""

from __future__ import annotations

from contextlib import closing

import pytest

from kvservice.simulation.conditions import Conditions
from kvservice.simulation.field_clients import hashes_of
from kvservice.simulation.keyless_clients import KeylessClient
from kvservice.simulation.lockers import register_of
from kvservice.simulation.report import simulate
from kvservice.simulation.shard_clients import Repeater
from kvservice.simulation.shard_workloads import LOSSLESS_FAULTS, TAKER_FAULTS
from kvservice.simulation.sharded_world import SHARD_FAULTS, ShardedWorld
from replication.feature_level import LEVEL_3, NEWEST_LEVEL
from tests.simulation.planted_in_shards import MISTAKES, MOVING, differently_encoded

SEEDS_MAX = 10
"""Nearly every seed shows each mistake. The others are a margin for changes of the product's timing."""
THREE = Conditions(3, (), 1_000_000, 200_000, shards=3)
RUNS = {
    "faults between shards": THREE._replace(faults=tuple(SHARD_FAULTS), types=("string", "list", "hash", "zset")),
    "failovers": THREE._replace(faults=("kill", "transfer", "partition", "snapshot", "transfer in a move")),
    "entries that pause": MOVING._replace(
        faults=("snapshot", "late step"), fault_mean_us=1_000_000, entry_pause_us=2_000
    ),
}


@pytest.mark.slow
@pytest.mark.parametrize("name", RUNS)
def test_nothing_is_lost_or_repeated_while_slots_move(name):
    world = ShardedWorld(2, RUNS[name]._replace(fault_seconds=24))
    with differently_encoded():
        while world.shard_rules.moves <= 5 and world.counts["convergences"] < 30:
            world.run(1.0)
    assert world.shard_rules.moves > 3
    assert world.ledger.acknowledged > 10
    assert world.ledger.undecided == 0
    assert sum(client.repetitions for client in world.clients if isinstance(client, Repeater)) > 0


def run_with(**changes) -> dict:
    """Return the clients by name, after as many cycles as it takes to move some parcels."""
    world = ShardedWorld(2, THREE._replace(fault_mean_us=2_000_000, **changes))
    while world.shard_rules.moves < 6:
        assert world.counts["convergences"] < 30
        world.run(1.0)
    assert world.shard_rules.restores > world.shard_rules.moves
    return {client.name: client for client in world.clients}


FAILING = ("kill", "partition", "snapshot", "cut between shards", "kill in a move", "transfer in a move")


@pytest.mark.slow
def test_a_queue_loses_and_repeats_nothing_and_tokens_rise_while_slots_move():
    clients = run_with(faults=TAKER_FAULTS, takers=3, lockers=3)
    assert len(clients["w0"].queue.taken) > 10
    assert len(register_of(clients.values()).holders) > 1


@pytest.mark.slow
def test_no_element_is_lost_when_blocked_clients_leave_while_slots_move():
    clients = run_with(nodes=1, faults=LOSSLESS_FAULTS, pause_us=50_000, takers=4)
    assert len(clients["w0"].queue.taken) > 10


@pytest.mark.slow
def test_jobs_and_deadlines_survive_moves():
    clients = run_with(faults=FAILING, workers=2, field_clients=3)
    assert len(clients["b0"].queue.taken) > 10
    assert hashes_of(clients.values()).checked > 10


@pytest.mark.slow
def test_a_consumer_group_survives_moves_and_no_message_arrives_twice():
    clients = run_with(faults=FAILING, consumers=3, publishers=2)
    assert len(clients["g0"].shared.confirmed) > 10
    assert sum(len(audience) > 3 for audience in clients["l0"].audience.values()) > 10


@pytest.mark.slow
def test_idempotent_jobs_and_compare_and_set_survive_moves():
    clients = run_with(faults=FAILING, stream_workers=3, swappers=3)
    assert len(clients["xw0"].jobs.finished) > 3
    assert clients["cas0"].known.handovers > 3


@pytest.mark.slow
def test_scripts_functions_and_listings_survive_moves_an_upgrade_and_an_adoption():
    changes = {"keyless_clients": 1, "first_level": LEVEL_3, "adopts": True, "evicts": True, "fronts": True}
    world = ShardedWorld(2, THREE._replace(faults=FAILING, fault_mean_us=2_000_000, **changes))
    [client] = [client for client in world.clients if isinstance(client, KeylessClient)]
    with closing(world):
        while not (world.counts["adoptions"] and len(client.checked) == 3):
            assert world.counts["convergences"] < 40
            world.run(1.0)
    assert {host.cluster_level for host in world.all_hosts()} == {NEWEST_LEVEL}


@pytest.mark.nightly
@pytest.mark.timeout(900)  # A seed with many bursts needs over two minutes of a processor.
@pytest.mark.parametrize("seed", range(40))
def test_nothing_goes_wrong_with_shards_whatever_fails(seed):
    report = simulate(seed, 120.0, Conditions(shards=3))
    assert report.failure is None, f"{report.line()}\n{report.failure.reason}\n{report.failure.detail}"


@pytest.mark.slow
def test_a_seed_says_all_that_happens_with_shards():
    def trace():
        world = ShardedWorld(1, MOVING._replace(pause_us=500_000, fault_mean_us=2_000_000))
        world.run(1.0)
        return world.events(), world.shard_rules.moves, world.ledger.acknowledged

    assert trace() == trace()


@pytest.mark.nightly
@pytest.mark.parametrize("name", MISTAKES)
def test_the_simulator_finds_a_mistake_of_shards(name):
    mistake = MISTAKES[name]
    with mistake.plant():
        failures = (simulate(seed, 1.0, mistake.conditions).failure for seed in range(SEEDS_MAX))
        failure = next(filter(None, failures), None)
    assert failure is not None
    assert mistake.explains(failure.reason), f"{failure.reason}\n{failure.detail}"


@pytest.mark.nightly
@pytest.mark.parametrize("conditions", dict.fromkeys(mistake.conditions for mistake in MISTAKES.values()))
def test_the_same_runs_pass_without_the_mistakes(conditions):
    with differently_encoded():
        failure = simulate(0, 1.0, conditions).failure
    assert failure is None, f"{failure.reason}\n{failure.detail}"
