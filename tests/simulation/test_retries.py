"""A retry is applied once although request ids are forgotten, through failovers, upgrades and slot moves."""

from collections import Counter
from contextlib import closing

import pytest

from kvservice.simulation.conditions import Conditions
from kvservice.simulation.report import simulate
from kvservice.simulation.retriers import RULE, Retrier
from kvservice.simulation.sharded_world import ShardedWorld
from kvservice.simulation.world import World
from kvservice.state_machine.tables.retries import RetryTable
from replication.feature_level import NEWEST_LEVEL, OLDEST_SERVING_LEVEL
from tests.harness.sizes import first_in_ci
from tests.simulation.runs import run_until

FAULTS = ("transfer", "kill", "partition", "snapshot", "wipe")
RETRYING = Conditions(3, FAULTS, 700_000, 100_000, retriers=3, first_level=NEWEST_LEVEL)
RESULTS = ("answered", "REQUEST_ID_EXPIRED", "REPLY_NOT_KEPT")


def has_met_every_result(world):
    results = sum((client.results for client in world.clients if isinstance(client, Retrier)), Counter())
    return all(results[each] > 2 for each in RESULTS)


@pytest.mark.slow
@pytest.mark.parametrize("first_level", first_in_ci([NEWEST_LEVEL, OLDEST_SERVING_LEVEL]))
def test_retries_are_applied_once_under_faults_while_the_request_ids_overflow(first_level):
    with closing(World(1, RETRYING._replace(first_level=first_level, fault_seconds=30))) as world:
        run_until(world, 5, lambda: has_met_every_result(world))


@pytest.mark.nightly
def test_retries_are_applied_once_while_slots_move():
    with closing(ShardedWorld(1, RETRYING._replace(shards=2, faults=("late step", "kill", "snapshot")))) as world:
        run_until(world, 10, lambda: has_met_every_result(world) and world.shard_rules.moves > 5)


@pytest.mark.nightly
@pytest.mark.parametrize("forgets", ["note_forgotten", "note_retried"])
def test_simulator_detects_a_retry_that_is_applied_twice(forgets, monkeypatch):
    monkeypatch.setattr(RetryTable, forgets, lambda *_arguments: None)
    assert simulate(1, 15.0, RETRYING).failure.reason.startswith(RULE)
