"""Simulated faults that destroy durable data occur, are detected and lose no write. Simulated partitions end."""

from __future__ import annotations

from itertools import permutations

import pytest

from kvservice.cluster.founding import Claims
from kvservice.cluster.generations import GenerationCheck
from kvservice.simulation.conditions import Conditions
from kvservice.simulation.faults import partition
from kvservice.simulation.report import simulate
from kvservice.simulation.world import World

PARTITION_US_MAX = 10_000_000
SPOILING = ("rot", "lost write", "misdirected write", "wipe", "wiped first node", "old copy")


@pytest.mark.slow
@pytest.mark.parametrize("kind", SPOILING)
def test_simulated_disk_data_loss_is_detected_and_restored_from_replicas(kind: str) -> None:
    happened = quarantines = 0
    for seed in range(10):
        world = World(seed, Conditions(3, (kind,), 1_000_000, 500_000))
        world.run(60)
        happened += world.counts[kind]
        quarantines += world.counts["quarantines"]
        if min(happened, quarantines) > 10:
            break
    assert happened > 10
    assert quarantines > 10


def test_timer_of_already_healed_simulated_partition_does_not_reconnect_links_cut_later() -> None:
    world = World(1, Conditions(3))
    names = sorted(world.hosts)
    links = [world.network.connection(one, other) for one, other in permutations(names, 2)]
    for heals in (False, True):
        # A partition of random links may cut none, and then it has no timer.
        world.network.heal()
        while not any(link.cut for link in links):
            assert partition(world)
        if heals:
            world.network.heal()
        for link in links:
            world.network.cut(link.sender, link.receiver)
        world.clock.run_until(world.clock.now_us + PARTITION_US_MAX)
        assert all(link.cut for link in links) is heals


@pytest.mark.slow
def test_simulated_first_node_that_founds_a_cluster_behind_a_partition_returns_afterwards() -> None:
    conditions = Conditions(3, ("wiped first node", "partition", "long absence"), 700_000, 500_000)
    for seed in range(20):
        world = World(seed, conditions)
        world.run(60)
        if world.counts["clusters founded by mistake"]:
            break
    assert world.counts["first nodes that returned"] >= world.counts["clusters founded by mistake"] > 0


@pytest.mark.slow
@pytest.mark.parametrize(
    ("kind", "owner", "method"), [("old copy", GenerationCheck, "accept"), ("wiped first node", Claims, "received")]
)
def test_simulator_finds_a_node_that_ignores_what_the_members_tell_it(kind, owner, method, monkeypatch) -> None:
    monkeypatch.setattr(owner, method, lambda *_: None)
    conditions = Conditions(3, (kind, "partition", "kill"), 400_000, 100_000)
    failures = filter(None, (simulate(seed, 60, conditions).failure for seed in range(20)))
    assert "Error" not in next(failures).reason
