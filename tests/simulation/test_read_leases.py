"""Simulated clusters with ``read_mode`` follower-lease. Ordinary seeds run it under all faults (test_seeds.py)."""

from __future__ import annotations

from contextlib import closing
from typing import get_args

import pytest

from kvservice.settings.config import ReadMode
from kvservice.simulation.report import simulate
from kvservice.simulation.sharded_world import ShardedWorld
from kvservice.simulation.world import World
from replication.follower_lease_node import FollowerLeaseNode
from tests.simulation.planted_bugs import HOLDING
from tests.simulation.planted_in_shards import MOVING
from tests.simulation.runs import run_until

pytestmark = pytest.mark.slow

CALM = HOLDING._replace(fault_mean_us=2_000_000, pause_us=150_000, readers=6)


@pytest.mark.parametrize(("seed", "fronts"), [(0, False), (1, True), (2, True)])
def test_most_reads_are_local_at_every_simulated_node_that_has_readers(seed: int, fronts: bool) -> None:
    with closing(World(seed, CALM._replace(faults=("snapshot",), fronts=fronts))) as world:
        world.run(1.0)
    stats = [host.process.state.replica.stats for host in world.members()]
    busy = [each for each in stats if each.local_reads + each.fallback_reads > 100]
    assert len(busy) > 1
    assert all(each.local_reads > each.fallback_reads for each in busy)
    assert world.counts["local reads"] == sum(each.local_reads for each in stats)


def test_read_leases_hold_on_five_simulated_nodes_that_pause_lose_disks_and_change_members() -> None:
    faults = ("members", "pause", "wipe", "transfer")
    # Which faults a seed draws changes with the product, so seeds run until one has had them all.
    for seed in range(5):
        report = simulate(seed, 1.0, CALM._replace(nodes=5, faults=faults, fault_mean_us=700_000, scripters=1))
        assert report.failure is None, f"{report.line()}\n{report.failure.reason}\n{report.failure.detail}"
        if report.faults.keys() == set(faults):
            break
    assert report.faults.keys() == set(faults)
    assert report.recalls > 0
    assert f"local reads {report.local_reads / (report.local_reads + report.fallback_reads):.0%} of " in report.line()


def test_reads_stay_linearizable_while_simulated_nodes_change_their_read_mode_at_each_start() -> None:
    world = World(0, CALM._replace(faults=("kill", "partition"), read_mode="mixed"))
    while {mode for host in world.members() for mode in host.read_modes} != set(get_args(ReadMode)):
        assert world.counts["convergences"] < 20
        world.run(1.0)


def test_reads_are_local_while_simulated_slots_move() -> None:
    conditions = MOVING._replace(
        nodes=3, shards=2, pause_us=200_000, readers=6, fault_seconds=15, read_mode="follower-lease"
    )
    with closing(ShardedWorld(0, conditions)) as world:
        run_until(world, 1, lambda: world.shard_rules.moves > 0)
    assert world.counts["local reads"] > 0


@pytest.mark.nightly
def test_simulator_detects_a_read_lease_of_a_learner(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(
        FollowerLeaseNode, "holds_lease", lambda node: node.raft.name in node.raft.configuration.learners
    )
    assert simulate(0, 1.0, CALM._replace(faults=("members",))).failure.reason.startswith("read leases")
