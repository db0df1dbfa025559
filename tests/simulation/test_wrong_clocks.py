"""Simulated clusters whose clocks are ahead, behind and corrected, and whose time is set back."""

from __future__ import annotations

from contextlib import closing

import pytest

from kvservice.simulation.conditions import Conditions
from kvservice.simulation.rules import RuleBroken
from kvservice.simulation.world import World
from replication.feature_level import NEWEST_LEVEL
from replication.log_time import LogTime
from replication.member_clocks import MemberClocks
from tests.harness.sizes import first_in_ci
from tests.simulation.runs import run_until

CLOCKS = ("clock ahead", "clock behind", "clocks corrected", "time set back", "time set back")
WRONG = Conditions(3, (*CLOCKS, "transfer", "kill", "snapshot"), 2_000_000, 500_000, first_level=NEWEST_LEVEL)
WORKLOADS = {
    "leases, waits and fields": WRONG._replace(lockers=2, takers=1, field_clients=1, fault_mean_us=700_000),
    "pauses": WRONG._replace(lockers=2, takers=2, field_clients=2, entry_pause_us=500),
    "events and versions": WRONG._replace(watchers=2, swappers=2, faults=(*CLOCKS, "wipe", "partition", "snapshot")),
    "streams and scripts": WRONG._replace(consumers=2, scripters=2, faults=(*CLOCKS, "power cut everywhere")),
    "one node": WRONG._replace(nodes=1, mixers=2, field_clients=2),
}


@pytest.mark.slow
@pytest.mark.parametrize("name", first_in_ci(list(WORKLOADS)))
def test_no_rule_breaks_while_clocks_go_wrong_and_the_time_is_set_back(name):
    with closing(World(1, WORKLOADS[name])) as world:
        run_until(world, 30, lambda: all(world.counts[fault] > 1 for fault in CLOCKS))


PLANTED = {
    "the leader follows its own clock": (MemberClocks, "agreed_ms", lambda _clocks, own_ms, _monotonic_ms: own_ms),
    "followers keep the old time": (LogTime, "received", LogTime.seen),
}


@pytest.mark.slow
@pytest.mark.parametrize("name", first_in_ci(list(PLANTED)))
def test_simulator_finds_a_timestamp_beyond_the_clocks_of_a_majority(name, monkeypatch):
    monkeypatch.setattr(*PLANTED[name])
    conditions = WRONG._replace(faults=(*CLOCKS, "transfer", "kill"), fault_mean_us=5_000_000, pause_us=2_000_000)

    def run_seeds():
        for seed in range(10):
            with closing(World(seed, conditions)) as world:
                world.run(600)

    with pytest.raises(RuleBroken, match="time of a majority"):
        run_seeds()
