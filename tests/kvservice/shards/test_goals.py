"""A goal is even, moves as few slots as possible, and leaves pinned slots alone."""

from collections import Counter
from operator import ne
from random import Random

import pytest

from kvservice.errors import PlanRefused
from kvservice.keyspace.slots import SLOTS
from kvservice.shards.goals import even_goal, goal_of_stop, goal_with_move
from kvservice.state_machine.shard_plan import HOME_SLOT, Plan, Shard, ShardState, runs_of

ALL_AT_HOME = bytes(SLOTS)


def plan_of(goal=ALL_AT_HOME, registered=8):
    states = {number: ShardState.ACTIVE if number in goal else ShardState.REGISTERED for number in range(registered)}
    return Plan(1, tuple(Shard(number, f"c{number}", (), state) for number, state in states.items()), goal, 1, True)


@pytest.mark.parametrize("seed", range(3))
def test_rebalancing_distributes_slots_evenly_with_fewest_moves(seed):
    random, owners = Random(seed), ALL_AT_HOME
    for _ in range(8):
        active = {0, *random.sample(range(8), random.randint(0, 7))}
        goal = even_goal(plan_of(owners), owners, active, ()).by_slot
        before, after = Counter(owners), Counter(goal)
        assert set(after) == active
        assert max(after.values()) - min(after.values()) <= 1
        assert sum(map(ne, owners, goal)) == (after - before).total()
        assert goal[HOME_SLOT] == 0
        assert even_goal(plan_of(goal), goal, active, ()).by_slot == goal
        owners = goal


def test_rebalancing_to_three_shards_yields_few_contiguous_slot_ranges():
    assert len([*runs_of(even_goal(plan_of(), ALL_AT_HOME, [0, 1, 2], ()).by_slot)]) <= 5


def test_rebalancing_keeps_pinned_slots_and_spreads_the_rest_evenly():
    assert Counter(even_goal(plan_of(), ALL_AT_HOME, [0, 1], [SLOTS - 1]).by_slot) == {0: 8192, 1: 8192}
    pinned = {HOME_SLOT, *range(SLOTS - 9_999, SLOTS)}
    goal = even_goal(plan_of(), ALL_AT_HOME, [0, 1, 2], pinned).by_slot
    assert {slot for slot in range(SLOTS) if goal[slot] == 0} == pinned
    assert abs(goal.count(1) - goal.count(2)) <= 1


@pytest.mark.parametrize(
    ("active", "pinned", "cause"),
    [([1], (), "shard 0 .* cannot be removed"), ([0, 9], (), "shard 9 has not registered"), ([0], [7], "slot 7")],
)
def test_impossible_rebalancing_goal_is_rejected_with_reason(active, pinned, cause):
    owners = bytes(7) + b"\1" + bytes(SLOTS - 8)
    with pytest.raises(PlanRefused, match=cause):
        even_goal(plan_of(owners), owners, active, pinned)


def test_moving_all_slots_to_another_shard_leaves_pinned_slots_in_place():
    goal = goal_with_move(plan_of(), range(SLOTS), 2, [5])
    assert [slot for slot in range(SLOTS) if goal.by_slot[slot] == 0] == [5, HOME_SLOT]
    assert goal.active == {0, 2}


def test_stopping_rebalance_keeps_shard_that_was_being_removed_if_it_still_owns_slots():
    owners = b"\3" + bytes(SLOTS - 1)
    assert goal_of_stop(plan_of(), owners) == (owners, {0, 3})
