"""The simulator finds every bug that is planted; how soon is printed, and written to build/planted_bugs.txt."""

from __future__ import annotations

from pathlib import Path

import pytest

from kvservice.simulation.conditions import ANY
from kvservice.simulation.report import simulate
from kvservice.simulation.world import World
from tests.simulation.planted_between_paths import edited
from tests.simulation.planted_bugs import FIRST_SEED, PLANTED_BUGS, WHERE, catch, line_of, summary

SEEDS_MAX = 60
SECONDS = 30.0
REPORT = Path("build/planted_bugs.txt")


def seeds_for(name: str) -> range:
    first = FIRST_SEED.get(name, 0)
    return range(first, first + SEEDS_MAX)


@pytest.mark.timeout(1200)
def test_the_simulator_finds_every_planted_bug() -> None:
    all_caught = [catch(name, seeds_for(name), SECONDS) for name in PLANTED_BUGS if name not in RULES_BROKEN]
    lines = [*map(line_of, all_caught), summary(all_caught)]
    REPORT.parent.mkdir(exist_ok=True)
    REPORT.write_text("\n".join(lines) + "\n", encoding="utf-8")
    print("\n" + "\n".join(lines))
    assert len(PLANTED_BUGS) >= 25
    assert [caught.name for caught in all_caught if caught.failure is None] == []
    # A planted bug that no longer fits the code ends a run too, by such an error, and shows nothing about the judges.
    assert [caught.name for caught in all_caught if "AttributeError" in caught.failure.reason] == []
    for seed, conditions in dict.fromkeys((caught.seed, WHERE.get(caught.name, ANY)) for caught in all_caught):
        report = simulate(seed, SECONDS, conditions)
        assert report.failure is None, f"without a bug, seed {seed}, {conditions}: {report.failure.reason}"


RULES_BROKEN = {
    "starts without what derives from its tables": "equal states",
    "logs one effect for a whole transaction": "linearizability",
    "reads behind an entry that was proposed before": "linearizability",
    "revives a forgotten watch": "watched keys are unchanged",
    "evicts without looking again": "only keys with a deadline are evicted",
    "keeps a stale copy of a key in a script": "a script finds its own writes",
    "pops again after a snapshot": "jobs: lost",
    "takes replies for commands when it comes to lead": "TypeError",
    "drops a waiting call when it comes to lead": "every call is answered",
}


@pytest.mark.slow
@pytest.mark.parametrize("name", RULES_BROKEN)
def test_a_bug_of_a_release_is_found_by_the_rule_that_it_breaks(name: str) -> None:
    caught = catch(name, seeds_for(name), SECONDS)
    print(line_of(caught))
    assert caught.failure is not None
    assert caught.failure.reason.startswith(RULES_BROKEN[name])
    assert simulate(caught.seed, SECONDS, WHERE[name]).failure is None


def test_a_bug_is_not_planted_in_code_that_has_changed() -> None:
    for plant in PLANTED_BUGS.values():
        with plant():
            pass
    with pytest.raises(AssertionError, match="run has changed"):
        edited(World, "run", "no such text", "")


def test_conditions_are_of_bugs_that_there_are() -> None:
    assert set(WHERE) | set(FIRST_SEED) <= set(PLANTED_BUGS)
