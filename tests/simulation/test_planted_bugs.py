"""The simulator finds every bug that is planted, under conditions that are known to show it."""

from __future__ import annotations

from contextlib import nullcontext
from unittest.mock import patch

import pytest

from kvservice.simulation.conditions import Conditions
from kvservice.simulation.report import simulate
from kvservice.simulation.world import World
from replication.core import follower
from tests.simulation.ordinary_search import Bug, search
from tests.simulation.planted_between_paths import edited
from tests.simulation.planted_bugs import EXPECTED, PLANTED_BUGS, catch, line_of
from tests.simulation.planted_in_shards import MISTAKES

SEEDS_MAX = 60
SECONDS = 30.0
RUNS = {(expected.seed, expected.conditions): name for name, expected in EXPECTED.items()}
"""The distinct runs that find the bugs, each with one of its bugs as a name."""


def check_run_without_a_bug(seed: int, conditions: Conditions) -> None:
    failure = simulate(seed, SECONDS, conditions).failure
    assert failure is None, f"{failure.reason}\n{failure.detail}"


def check_that_it_is_found(name: str) -> None:
    expected = EXPECTED[name]
    caught = catch(name, range(expected.seed, expected.seed + SEEDS_MAX), SECONDS)
    print(line_of(caught))
    assert caught.failure is not None, line_of(caught)
    if caught.seed != expected.seed:
        check_run_without_a_bug(caught.seed, expected.conditions)


@pytest.mark.nightly
@pytest.mark.timeout(1800)
@pytest.mark.uncompiled
@pytest.mark.parametrize("name", PLANTED_BUGS)
def test_the_simulator_finds_a_planted_bug(name: str) -> None:
    check_that_it_is_found(name)


@pytest.mark.nightly
@pytest.mark.parametrize(("seed", "conditions"), RUNS, ids=RUNS.values())
def test_simulation_that_detects_planted_bug_passes_without_it(seed: int, conditions: Conditions) -> None:
    check_run_without_a_bug(seed, conditions)


@pytest.mark.nightly
@pytest.mark.uncompiled  # It forks, and so needs an interpreter without the threads of a worker.
def test_planted_bug_that_only_raises_type_error_does_not_count_as_detected(monkeypatch: pytest.MonkeyPatch) -> None:
    name = "acknowledges before durable"
    monkeypatch.setitem(PLANTED_BUGS, name, lambda: patch.object(follower, "send_acknowledgement", lambda: None))
    with pytest.raises(AssertionError, match=r"NOT FOUND in 60 runs; instead TypeError: .* takes 0 positional"):
        check_that_it_is_found(name)
    progress, _ = search({name: Bug(PLANTED_BUGS[name], EXPECTED[name].violation)}, range(3), 300, 1)
    assert (progress[name].runs, progress[name].found) == (3, None)


@pytest.mark.nightly
@pytest.mark.uncompiled  # It forks, and so needs an interpreter without the threads of a worker.
def test_planted_bug_counts_as_found_only_if_same_seed_passes_without_it() -> None:
    plant = PLANTED_BUGS["acknowledges alone"]
    progress, unplanted = search({"bug": Bug(plant, "quorum")}, range(3), 300, 1)
    assert progress["bug"].found
    assert not unplanted
    with plant():
        progress, unplanted = search({"harmless": Bug(nullcontext, "quorum")}, range(3), 300, 1)
    assert not progress["harmless"].found
    assert unplanted


@pytest.mark.uncompiled
def test_every_patch_that_plants_a_bug_still_applies_to_current_code() -> None:
    for plant in (*PLANTED_BUGS.values(), *(mistake.plant for mistake in MISTAKES.values())):
        with plant():
            pass
    with pytest.raises(AssertionError, match="run has changed"):
        edited(World, "run", "no such text", "")


def test_every_planted_bug_declares_the_violation_that_it_causes() -> None:
    assert len(PLANTED_BUGS) >= 25
    assert {name for name, expected in EXPECTED.items() if expected.violation} == set(PLANTED_BUGS)
