"""In a simulated cluster with priorities, a preferred voter leads after the faults, and handovers are bounded."""

from unittest.mock import patch

import pytest

from kvservice.cluster.priority import Priorities
from kvservice.simulation.conditions import Conditions
from kvservice.simulation.report import simulate
from kvservice.simulation.seeds import conditions_of
from replication.feature_level import NEWEST_LEVEL
from tests.simulation.planted_between_paths import edited

TWO_NEAR_SITES = Conditions(
    3, ("transfer", "kill"), 1_000_000, fault_seconds=8, first_level=NEWEST_LEVEL, priorities=(0, 1, 1)
)


@pytest.mark.slow
def test_near_site_gets_the_leadership_back_after_faults():
    for seed in range(10):
        report = simulate(seed, 1, TWO_NEAR_SITES)
        assert report.failure is None, "\n".join([report.failure.reason, *report.failure.events])
        if report.handovers:
            break
    assert f"priorities 0,1,1; handovers {report.handovers or 'some'};" in report.line()


BUGS = {
    "the leader stays": (lambda: patch.object(Priorities, "due", return_value=""), "preferred leader"),
    "equals hand over to each other": (
        lambda: edited(Priorities, "due", "> self._priority", ">= self._priority"),
        "bounded handovers",
    ),
    "the leader does not wait": (lambda: patch.object(Priorities, "_steady_ms", return_value=0), "bounded handovers"),
}


@pytest.mark.nightly
@pytest.mark.parametrize("name", BUGS)
def test_simulator_detects_planted_bug_in_priorities(name):
    plant, violation = BUGS[name]
    with plant():
        failures = (simulate(seed, 1, TWO_NEAR_SITES).failure for seed in range(10))
        assert next(filter(None, failures)).reason.startswith(violation)


def test_most_simulator_seeds_have_priorities_and_some_have_none():
    assert 120 < sum(bool(conditions_of(seed).priorities) for seed in range(200)) < 180
