"""Simulated clusters whose nodes diverge under faults: they are contained and repaired, and planted bugs are found."""

from __future__ import annotations

import os
from collections import Counter
from unittest.mock import patch

import pytest

from kvservice.cluster.containment import Containment
from kvservice.cluster.repair_files import Record, RepairFiles
from kvservice.simulation.conditions import Conditions
from kvservice.simulation.faults import FAULTS
from kvservice.simulation.garbage import collecting_rarely
from kvservice.simulation.rules import RuleBroken
from kvservice.snapshots.reload import ReloadedMachine
from kvservice.state_machine.machine import Machine
from replication.feature_level import NEWEST_LEVEL
from tests.simulation.diverging_world import DivergingWorld

SEEDS = int(os.environ.get("DIVERGING_SEEDS", "8"))
SECONDS = 60


def run(seed):
    nodes = (3, 3, 5, 2)[seed % 4]
    others = {("transactors", "workers", "scripters", "lockers", "consumers", "mixers", "watchers")[seed % 7]: 2}
    conditions = Conditions(nodes, tuple(FAULTS), 8_000_000, 1_000_000, first_level=NEWEST_LEVEL, **others)
    world = DivergingWorld(seed, conditions)
    try:
        with collecting_rarely():
            world.run(SECONDS)
    except Exception as error:
        error.add_note(f"seed {seed}\n" + "\n".join(world.events()[-60:]))
        raise
    return world.counts


@pytest.mark.slow
def test_diverged_node_is_repaired_in_simulated_cluster_of_three():
    assert any(run(seed)["repairs finished"] for seed in range(0, 40, 4))


@pytest.mark.nightly
@pytest.mark.timeout(1200)
def test_diverged_nodes_are_taken_out_of_service_and_repaired_without_wrong_replies():
    counts = sum(map(run, range(SEEDS)), Counter())
    print(dict(counts))
    for what in ("automatic repairs", "ordered repairs", "repairs finished", "killed at a crash point"):
        assert counts[what], what


def only_raises_an_alarm():
    shipped = Containment.contain
    return patch.object(Containment, "contain", lambda self, reason: "operator" in reason and shipped(self, reason))


def forgets_at_a_restart():
    shipped = RepairFiles.open
    return patch.object(RepairFiles, "open", lambda self: shipped(self) and Record())


def keeps_leading():
    return patch.object(Containment, "hand_over", lambda _self: None)


def skips_the_entries_behind_the_snapshot():
    shipped = ReloadedMachine.note

    def note(self, entry):
        with patch.object(Machine, "replay", lambda *_arguments: 0):
            shipped(self, entry)

    return patch.object(ReloadedMachine, "note", note)


@pytest.mark.nightly
@pytest.mark.timeout(1200)
@pytest.mark.parametrize(
    ("bug", "words"),
    [
        (only_raises_an_alarm, "differs from a majority, and serves or leads"),
        (keeps_leading, "differs from a majority, and serves or leads"),
        (forgets_at_a_restart, "has forgotten over a restart"),
        (skips_the_entries_behind_the_snapshot, "."),
    ],
)
def test_simulator_detects_planted_bug_in_divergence_handling(bug, words):
    # A repair has few entries after its snapshot, so fewer than one seed in a hundred shows that they were skipped.
    seeds = range(132, 632) if bug is skips_the_entries_behind_the_snapshot else range(100)
    with bug(), pytest.raises(RuleBroken, match=words):
        list(map(run, seeds))
