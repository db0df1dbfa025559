"""A lock made of SET NX, IFEQ and DELEX has one holder through failovers, restarts and an upgrade."""

from __future__ import annotations

import pytest

from kvservice.commands.strings import conditions, strings
from kvservice.simulation.conditions import Conditions
from kvservice.simulation.report import simulate
from kvservice.simulation.swappers import RULE, Swapper
from kvservice.simulation.world import World
from replication.feature_level import NEWEST_LEVEL
from tests.simulation.runs import run_until

SWAPPING = Conditions(3, ("transfer", "kill", "partition", "snapshot"), 700_000, 100_000, swappers=4)


@pytest.mark.slow
def test_compare_and_set_lock_has_one_holder_at_a_time_under_faults() -> None:
    world = World(1, SWAPPING._replace(first_level=NEWEST_LEVEL, fault_seconds=30))
    known = next(client.known for client in world.clients if isinstance(client, Swapper))
    run_until(world, 1, lambda: known.handovers > 5 and known.count > 0)


@pytest.mark.nightly
@pytest.mark.parametrize("module", [strings, conditions], ids=["SET", "DELEX"])
def test_simulator_detects_ifeq_comparison_that_always_succeeds(
    module: object, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(module, "holds", lambda _comparison, _operand, value: value is not None)
    failure = simulate(1, 15.0, SWAPPING).failure
    assert failure is not None
    assert failure.reason.startswith(RULE)
