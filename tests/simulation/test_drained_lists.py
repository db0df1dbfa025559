"""With small limits on replies, every element that a write removes is returned, by every route and under faults."""

from collections import Counter
from contextlib import closing

import pytest

from kvservice.dispatch.admission.shortcuts import Shortcuts
from kvservice.simulation.conditions import Conditions
from kvservice.simulation.drainers import RULE, Drainer
from kvservice.simulation.report import simulate
from kvservice.simulation.sharded_world import ShardedWorld
from kvservice.simulation.world import World
from kvservice.state_machine.reply_budget import ReplyBudget
from kvservice.state_machine.tables.held_replies import HeldReplies
from replication.feature_level import NEWEST_LEVEL
from tests.harness.sizes import first_in_ci
from tests.simulation.runs import run_until

FAULTS = ("transfer", "kill", "partition", "snapshot", "wipe")
DRAINING = Conditions(3, FAULTS, 1_500_000, 100_000, drainers=3, first_level=NEWEST_LEVEL, fault_seconds=20)
ROUTES = ("pipeline", "MULTI", "WATCH", "TXN", "id", "TXN with id")
REFUSALS = ("NO_ROOM_FOR_RETRIES", "SCRIPT_REPLY_TOO_LARGE")


def has_met_every_result(world):
    results = sum((client.results for client in world.clients if isinstance(client, Drainer)), Counter())
    return all(results[each] for each in (*ROUTES, *REFUSALS, "reply ignored"))


@pytest.mark.slow
@pytest.mark.parametrize("seed", first_in_ci(range(1, 7), 2))
def test_every_removed_element_is_returned_under_faults(seed):
    with closing(World(seed, DRAINING._replace(fronts=bool(seed % 2), entry_pause_us=200 * (seed % 3 == 0)))) as world:
        run_until(world, 5, lambda: has_met_every_result(world))


@pytest.mark.nightly
@pytest.mark.parametrize("seed", [1, 2])
def test_every_removed_element_is_returned_while_slots_move(seed):
    with closing(ShardedWorld(seed, DRAINING._replace(shards=2, faults=("late step", "kill", "snapshot")))) as world:
        run_until(world, 10, lambda: has_met_every_result(world) and world.shard_rules.moves > 5)


@pytest.mark.nightly
@pytest.mark.parametrize(
    "bugs",
    [
        [(HeldReplies, "add", lambda *_arguments: None)],
        [(Shortcuts, "needs_draft", lambda *_arguments: False), (ReplyBudget, "extend", lambda _budget: False)],
    ],
    ids=["no reply is held", "reads are refused beside writes"],
)
def test_simulator_detects_a_reply_that_is_thrown_away(bugs, monkeypatch):
    for bug in bugs:
        monkeypatch.setattr(*bug)
    assert simulate(1, 15.0, DRAINING).failure.reason.startswith(RULE)
