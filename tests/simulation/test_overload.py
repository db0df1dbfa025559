"""A simulated cluster whose followers are too slow for the leader's load."""

from contextlib import contextmanager
from unittest.mock import patch

import pytest

from kvservice.cluster.fitness import Fitness
from kvservice.dispatch.limits.flow_control import FlowControl
from kvservice.dispatch.limits.throttle import Throttle
from kvservice.simulation.conditions import Conditions
from kvservice.simulation.overload import OVERLOADS
from kvservice.simulation.report import simulate
from kvservice.simulation.seeds import conditions_of
from replication.node import Node
from tests.simulation.planted_between_paths import edited


@pytest.mark.slow
@pytest.mark.parametrize("kind", OVERLOADS)
@pytest.mark.parametrize(
    ("seed", "nodes", "entry_pause_us"),
    [(3, 3, 0), *(pytest.param(*case, marks=pytest.mark.nightly) for case in [(5, 5, 0), (1, 3, 2_000)])],
)
def test_cluster_with_slow_followers_keeps_a_majority_close_and_fails_over_soon(kind, seed, nodes, entry_pause_us):
    conditions = Conditions(nodes, ("transfer",), fault_seconds=1, scripters=1, overload=kind)
    report = simulate(seed, 1, conditions._replace(entry_pause_us=entry_pause_us))
    assert report.failure is None, "\n".join([report.failure.reason, report.failure.detail, *report.failure.events])
    assert kind in report.faults


@contextmanager
def lag_is_ignored_in_elections():
    with patch.object(Node, "set_behind"), patch.object(Fitness, "_hand_over_backlog"):
        yield


BUGS = {
    "a node that is behind is chosen": (lag_is_ignored_in_elections, "slow minority", "no write succeeds"),
    "it stays the leader": (lambda: patch.object(Fitness, "_hand_over_backlog"), "slow minority", "no write succeeds"),
    "no flow control": (lambda: patch.object(FlowControl, "update"), "slow majority", "no majority applies"),
    "the slowest voter counts": (
        lambda: edited(FlowControl, "_slowest_needed", "lag_ms > 0", "lag_ms == 0"),
        "slow minority",
        "a slow minority slows",
    ),
    "all writers wait alike": (
        lambda: patch.object(Throttle, "_is_lightest", return_value=False),
        "slow majority",
        "an occasional write waits",
    ),
}


@pytest.mark.nightly
@pytest.mark.timeout(900)
@pytest.mark.parametrize("name", BUGS)
def test_ordinary_seeds_find_planted_bug_with_slow_followers(name):
    plant, kind, violation = BUGS[name]
    with plant():
        failures = (simulate(seed, 1).failure for seed in range(200) if conditions_of(seed).overload == kind)
        assert any(failure is not None and violation in failure.reason for failure in failures)
