"""Counting many idle ticks at once has the same effect as single ticks, in any state of the Raft group."""

from __future__ import annotations

from collections import deque
from copy import deepcopy

import pytest

from replication.core.raft import Raft, Role
from tests.harness.raft_schedule import SETTINGS, Schedule

STEPS = 600
LONG = SETTINGS._replace(heartbeat_ticks=5, election_ticks_min=12, election_ticks_max=20)


def told(thing: object) -> object:
    """Return everything that an object holds, to be compared."""
    if isinstance(thing, dict):
        return {key: told(value) for key, value in thing.items()}
    if isinstance(thing, list | deque) or type(thing) is tuple:
        return [told(value) for value in thing]
    names = [name for kind in type(thing).__mro__ for name in getattr(kind, "__slots__", ())]
    if names and not isinstance(thing, tuple):
        return {name: told(getattr(thing, name)) for name in names if name != "random_below"}
    return thing


class Watched(Schedule):
    """Compares, whenever time passes for a member, one step of idle ticks with as many single ones."""

    seen: set[tuple[Role, int]]

    def tick_one(self) -> None:
        for member in self.up():
            at_rest = copy_of(member.raft)
            idle = at_rest.ticks_until_due() - 1
            if idle and at_rest.ready() is None:
                self.seen.add((at_rest.role, idle))
                compare(at_rest, idle)
        super().tick_one()


def copy_of(raft: Raft) -> Raft:
    """Copy a core. Its random source and its configuration stay shared, because nothing here changes them."""
    return deepcopy(raft, {id(shared): shared for shared in (raft.random_below, raft.configuration)})


def compare(raft: Raft, idle: int) -> None:
    single, together = copy_of(raft), copy_of(raft)
    for _ in range(idle):
        single.tick()
        assert single.ready() is None, f"{raft.role} was to be idle for {idle} ticks"
        assert single.take_committed() == []
    together.count_ticks(idle)
    assert together.ready() is None
    assert told(together) == told(single)


@pytest.mark.parametrize("seed", range(6))
def test_batched_idle_raft_ticks_give_same_state_as_single_ticks(seed: int) -> None:
    schedule = Watched(seed, 3, changes=seed % 2 == 1, losses=seed % 3 == 2, settings=LONG)
    schedule.seen = set()
    schedule.run(STEPS)
    longest = {role: max(idle for other, idle in schedule.seen if other is role) for role, _ in schedule.seen}
    assert longest[Role.FOLLOWER] > LONG.heartbeat_ticks, "a follower waits for its timer"
    assert longest.get(Role.LEADER, 4) == LONG.heartbeat_ticks - 1, "a leader waits for its next heartbeat"
