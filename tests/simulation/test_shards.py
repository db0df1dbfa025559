"""Several simulated shards under faults while slots move, and the planted bugs that these runs must detect."""

from __future__ import annotations

from contextlib import closing

import pytest

from kvservice.commands.internal.shard_plans import GOAL
from kvservice.keyspace.slots import slot_of
from kvservice.simulation.conditions import Conditions
from kvservice.simulation.field_clients import hashes_of
from kvservice.simulation.keyless_clients import KeylessClient
from kvservice.simulation.lockers import register_of
from kvservice.simulation.mixers import BALLAST_BYTES
from kvservice.simulation.report import simulate
from kvservice.simulation.shard_clients import Filler, Repeater
from kvservice.simulation.shard_workloads import LOSSLESS_FAULTS, TAKER_FAULTS
from kvservice.simulation.sharded_world import SHARD_FAULTS, ShardedWorld
from replication.feature_level import NEWEST_LEVEL, OLDEST_SERVING_LEVEL
from tests.harness.sizes import first_in_ci
from tests.simulation.planted_in_shards import MISTAKES, MOVING, differently_encoded

SEEDS_MAX = 10
"""Nearly every seed detects each planted bug. The other seeds are a margin for changes in the product's timing."""
THREE = Conditions(3, (), 1_000_000, 200_000, shards=3)
RUNS = {
    "faults between shards": THREE._replace(faults=tuple(SHARD_FAULTS), types=("string", "list", "hash", "zset")),
    "failovers": THREE._replace(faults=("kill", "transfer", "partition", "snapshot", "transfer in a move")),
    "entries that pause": MOVING._replace(
        faults=("snapshot", "late step"), fault_mean_us=1_000_000, entry_pause_us=2_000
    ),
}


@pytest.mark.slow
@pytest.mark.parametrize("name", first_in_ci(RUNS, 2))
def test_no_write_is_lost_or_repeated_during_simulated_slot_moves(name):
    world = ShardedWorld(2, RUNS[name]._replace(fault_seconds=24))
    with differently_encoded():
        while world.shard_rules.moves <= 5 and world.counts["convergences"] < 30:
            world.run(1.0)
    assert world.shard_rules.moves > 3
    assert world.ledger.acknowledged > 10
    assert world.ledger.undecided == 0
    assert sum(client.repetitions for client in world.clients if isinstance(client, Repeater)) > 0


def run_with(**changes) -> dict:
    """Return the clients by name, after running the simulation until several batches of slots have moved."""
    world = ShardedWorld(2, THREE._replace(fault_mean_us=2_000_000, **changes))
    while world.shard_rules.moves < 6:
        assert world.counts["convergences"] < 30
        world.run(1.0)
    assert world.shard_rules.restores > world.shard_rules.moves
    return {client.name: client for client in world.clients}


FAILING = ("kill", "partition", "snapshot", "cut between shards", "kill in a move", "transfer in a move")


@pytest.mark.slow
def test_queues_lose_or_repeat_nothing_and_fencing_tokens_increase_while_slots_move():
    clients = run_with(faults=TAKER_FAULTS, takers=3, lockers=3)
    assert len(clients["w0"].queue.taken) > 10
    assert len(register_of(clients.values()).holders) > 1


@pytest.mark.slow
def test_no_element_is_lost_when_blocked_clients_leave_while_slots_move():
    clients = run_with(nodes=1, faults=LOSSLESS_FAULTS, pause_us=50_000, takers=4)
    assert len(clients["w0"].queue.taken) > 10


@pytest.mark.nightly
def test_queued_jobs_and_hash_field_expiry_survive_slot_moves():
    clients = run_with(faults=FAILING, workers=2, field_clients=3)
    assert len(clients["b0"].queue.taken) > 10
    assert hashes_of(clients.values()).checked > 10


@pytest.mark.nightly
def test_consumer_group_survives_slot_moves_and_no_message_arrives_twice():
    clients = run_with(faults=FAILING, consumers=3, publishers=2)
    assert len(clients["g0"].shared.confirmed) > 10
    assert sum(len(audience) > 3 for audience in clients["l0"].audience.values()) > 10


@pytest.mark.nightly
def test_job_queue_on_stream_and_compare_and_set_lock_stay_correct_while_slots_move():
    clients = run_with(faults=FAILING, stream_workers=3, swappers=3)
    assert len(clients["xw0"].jobs.finished) > 3
    assert clients["cas0"].known.handovers > 3


@pytest.mark.slow
def test_scripts_and_key_listings_survive_slot_moves_upgrade_and_shard_replacement():
    changes = {
        "keyless_clients": 1,
        "first_level": OLDEST_SERVING_LEVEL,
        "adopts": True,
        "evicts": True,
        "fronts": True,
    }
    world = ShardedWorld(2, THREE._replace(faults=FAILING, fault_mean_us=2_000_000, **changes))
    [client] = [client for client in world.clients if isinstance(client, KeylessClient)]
    with closing(world):
        while not (world.counts["adoptions"] and len(client.checked) == 3):
            assert world.counts["convergences"] < 40
            world.run(1.0)
    assert {host.cluster_level for host in world.all_hosts()} == {NEWEST_LEVEL}


@pytest.mark.slow
def test_slot_with_three_of_the_largest_simulated_values_moves_in_time_when_entries_pause(monkeypatch):
    world = ShardedWorld(2, MOVING._replace(shards=2, pause_us=1_000_000, evicts=True, entry_pause_us=2_000))
    slot, keys = slot_of(b"large"), [b"{large}%d" % number for number in range(3)]

    def fill_and_move_slot(_seconds):
        for client in world.clients:
            client.is_closing |= isinstance(client, Filler)
        world._until(10, world._is_plan_done, "there is no plan")
        world.ask_leader([[b"SET", key, bytes(BALLAST_BYTES)] for key in keys])
        world._until(10, lambda: world._leading_machine().databases[0].table.count_in_slot(slot) == 3, "no keys")
        goal = bytearray(world.plan.goal)
        goal[slot] = 1
        world.ask_leader([[GOAL, b"%d" % world.plan.goal_version, bytes(goal), b"0", b"1"]])
        world._until(10, lambda: world.plan.goal[slot] == 1, "the plan stays")

    monkeypatch.setattr(world, "_safety", fill_and_move_slot)
    world.run(0.001)
    assert world.shards[1]._leading_machine().databases[0].table.count_in_slot(slot) == 3


@pytest.mark.nightly
@pytest.mark.timeout(900)  # A seed with many bursts needs over two minutes of a processor.
@pytest.mark.parametrize("seed", range(40))
def test_sharded_simulation_finds_no_violation_under_random_faults(seed):
    report = simulate(seed, 120.0, Conditions(shards=3))
    assert report.failure is None, f"{report.line()}\n{report.failure.reason}\n{report.failure.detail}"


@pytest.mark.slow
def test_same_seed_gives_identical_sharded_simulation():
    def trace():
        world = ShardedWorld(1, MOVING._replace(pause_us=500_000, fault_mean_us=2_000_000))
        world.run(1.0)
        return world.events(), world.shard_rules.moves, world.ledger.acknowledged

    assert trace() == trace()


@pytest.mark.nightly
@pytest.mark.uncompiled
@pytest.mark.parametrize("name", MISTAKES)
def test_simulator_detects_planted_sharding_bug(name):
    mistake = MISTAKES[name]
    with mistake.plant():
        failures = (simulate(seed, 1.0, mistake.conditions).failure for seed in range(SEEDS_MAX))
        failure = next(filter(None, failures), None)
    assert failure is not None
    assert mistake.explains(failure.reason), f"{failure.reason}\n{failure.detail}"


@pytest.mark.nightly
@pytest.mark.parametrize("conditions", dict.fromkeys(mistake.conditions for mistake in MISTAKES.values()))
def test_sharded_simulations_pass_without_planted_bugs(conditions):
    with differently_encoded():
        failure = simulate(0, 1.0, conditions).failure
    assert failure is None, f"{failure.reason}\n{failure.detail}"


@pytest.mark.slow
def test_blocking_moves_and_deletions_of_popped_elements_are_final_while_slots_move():
    shared = run_with(faults=FAILING, movers=2)["sq0"].shared
    assert min(len(shared.found), len(shared.cancelled)) > 0
