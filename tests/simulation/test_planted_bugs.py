"""The simulator finds every bug that is planted; `python -m tests.simulation.planted_bugs` prints how soon."""

from __future__ import annotations

from unittest.mock import patch

import pytest

from kvservice.gateway.gate import is_built
from kvservice.simulation.conditions import Conditions
from kvservice.simulation.report import simulate
from kvservice.simulation.world import World
from replication.core import follower
from tests.simulation.planted_between_paths import edited
from tests.simulation.planted_bugs import EXPECTED, FIRST_WIDE_SEED, ONLY_WHERE, PLANTED_BUGS, catch, line_of

SEEDS_MAX = 60
SECONDS = 30.0
RUNS = {(expected.seed, expected.conditions): name for name, expected in EXPECTED.items()}
"""The distinct runs that find the bugs, each with one of its bugs as a name."""


def check_run_without_a_bug(seed: int, conditions: Conditions) -> None:
    failure = simulate(seed, SECONDS, conditions).failure
    assert failure is None, f"{failure.reason}\n{failure.detail}"


def check_that_it_is_found(name: str) -> None:
    expected = EXPECTED[name]
    if expected.conditions.fronts and not is_built():
        pytest.skip("the compiled modules are not built or not wanted here")
    caught = catch(name, range(expected.seed, expected.seed + SEEDS_MAX), SECONDS)
    print(line_of(caught))
    assert caught.failure is not None, line_of(caught)
    if caught.seed != expected.seed:
        check_run_without_a_bug(caught.seed, expected.conditions)


@pytest.mark.timeout(600)
@pytest.mark.parametrize("name", PLANTED_BUGS)
def test_the_simulator_finds_a_planted_bug(name: str) -> None:
    check_that_it_is_found(name)


@pytest.mark.parametrize(("seed", "conditions"), RUNS, ids=RUNS.values())
def test_the_same_run_passes_without_the_bug(seed: int, conditions: Conditions) -> None:
    check_run_without_a_bug(seed, conditions)


def test_a_planted_bug_with_a_wrong_signature_does_not_count_as_found(monkeypatch: pytest.MonkeyPatch) -> None:
    name = "acknowledges before durable"
    monkeypatch.setitem(PLANTED_BUGS, name, lambda: patch.object(follower, "send_acknowledgement", lambda: None))
    with pytest.raises(AssertionError, match=r"NOT FOUND in 60 runs; instead TypeError: .* takes 0 positional"):
        check_that_it_is_found(name)
    assert catch(name, range(3), SECONDS, anywhere=True).failure is None


def test_a_bug_is_not_planted_in_code_that_has_changed() -> None:
    for plant in PLANTED_BUGS.values():
        with plant():
            pass
    with pytest.raises(AssertionError, match="run has changed"):
        edited(World, "run", "no such text", "")


def test_every_planted_bug_declares_the_violation_that_it_causes() -> None:
    assert len(PLANTED_BUGS) >= 25
    assert {name for name, expected in EXPECTED.items() if expected.violation} == set(PLANTED_BUGS)
    assert PLANTED_BUGS.keys() >= ONLY_WHERE
    assert FIRST_WIDE_SEED.keys() <= PLANTED_BUGS.keys() - ONLY_WHERE
