"""The simulator finds every bug that is planted; `python -m tests.simulation.planted_bugs` prints how soon."""

from __future__ import annotations

from functools import cache

import pytest

from kvservice.simulation.conditions import ANY, Conditions
from kvservice.simulation.report import simulate
from kvservice.simulation.world import World
from tests.simulation.planted_between_paths import edited
from tests.simulation.planted_bugs import FIRST_SEED, PLANTED_BUGS, WHERE, catch, line_of

SEEDS_MAX = 60
SECONDS = 30.0


def seeds_for(name: str) -> range:
    first = FIRST_SEED.get(name, 0)
    return range(first, first + SEEDS_MAX)


@cache
def failure_without_a_bug(seed: int, conditions: Conditions) -> str | None:
    """Run a seed on the code as it is; many bugs are found by the same one."""
    failure = simulate(seed, SECONDS, conditions).failure
    return failure and failure.reason


RULES_BROKEN = {
    "keeps the deadline of an overwritten field": "expiring fields",
    "loads fields without their deadlines": "equal states",
    "starts without what derives from its tables": "equal states",
    "logs one effect for a whole transaction": "linearizability",
    "reads behind an entry that was proposed before": "linearizability",
    "revives a forgotten watch": "watched keys are unchanged",
    "evicts without looking again": "only keys with a deadline are evicted",
    "shows the writes of a paused script": "linearizability",
    "answers scripts before their commit": "linearizability",
    "lets scripts change committed values": "equal states",
    "wakes no client after a script": "equal states",
    "pops again after a snapshot": "jobs: lost",
    "takes replies for commands when it comes to lead": "TypeError",
    "drops a waiting call when it comes to lead": "every call is answered",
}


@pytest.mark.timeout(600)
@pytest.mark.parametrize("name", PLANTED_BUGS)
def test_the_simulator_finds_a_planted_bug(name: str) -> None:
    caught = catch(name, seeds_for(name), SECONDS)
    print(line_of(caught))
    assert caught.failure is not None
    # A planted bug that no longer fits the code ends a run too, by such an error, and shows nothing about the judges.
    assert "AttributeError" not in caught.failure.reason
    assert caught.failure.reason.startswith(RULES_BROKEN.get(name, ""))
    assert failure_without_a_bug(caught.seed, WHERE.get(name, ANY)) is None


def test_a_bug_is_not_planted_in_code_that_has_changed() -> None:
    for plant in PLANTED_BUGS.values():
        with plant():
            pass
    with pytest.raises(AssertionError, match="run has changed"):
        edited(World, "run", "no such text", "")


def test_conditions_are_of_bugs_that_there_are() -> None:
    assert len(PLANTED_BUGS) >= 25
    assert set(WHERE) | set(FIRST_SEED) | set(RULES_BROKEN) <= set(PLANTED_BUGS)
