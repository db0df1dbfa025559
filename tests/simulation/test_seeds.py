"""Simulated clusters under every kind of fault: ordinary seeds, fixed conditions, and reproducibility from a seed."""

from __future__ import annotations

from contextlib import closing
from itertools import cycle
from math import inf

import pytest

import replication.node
from kvservice.cluster.cut_off import CutOffDetector
from kvservice.cluster.feature_level import Levels
from kvservice.commands.internal import key_ranges
from kvservice.dispatch.execution import lag
from kvservice.dispatch.slicing import key_orders
from kvservice.dispatch.slicing.long_entries import LongEntries
from kvservice.node.memory_budget import MemoryBudget
from kvservice.simulation.conditions import ANY, Conditions
from kvservice.simulation.environment import DRIFT
from kvservice.simulation.lockers import register_of
from kvservice.simulation.messages import messages_received
from kvservice.simulation.process import Process
from kvservice.simulation.range_clients import RangeClient
from kvservice.simulation.report import simulate
from kvservice.simulation.seeds import conditions_of
from kvservice.simulation.watchers import KeyWatcher
from kvservice.simulation.world import World
from replication.feature_level import NEWEST_LEVEL, OLDEST_LEVEL, OLDEST_SERVING_LEVEL
from replication.leased_node import LeasedNode
from replication.node import Node
from tests.harness.sizes import first_in_ci
from tests.simulation.planted_bugs import (
    CROWD,
    EVENTS,
    LEASED,
    LOCKS,
    MESSAGES,
    QUEUES,
    RANGES,
    SCRIPTS,
    SHARED,
    SMALL_BUCKETS,
    TRANSACTIONS,
)
from tests.simulation.runs import run_until

SEEDS = range(1, 32)


def marks_of(seed: int) -> list[pytest.MarkDecorator]:
    return [] if seed == 1 else [pytest.mark.slow] if seed <= 6 else [pytest.mark.nightly]


@pytest.mark.parametrize(
    ("seed", "seconds"),
    [
        *(pytest.param(seed, 1.0, marks=marks_of(seed)) for seed in SEEDS[:15]),
        *(pytest.param(seed, 120.0, marks=pytest.mark.nightly) for seed in SEEDS),
    ],
)
def test_simulation_with_default_conditions_finds_no_violation(seed: int, seconds: float) -> None:
    report = simulate(seed, seconds)
    assert report.failure is None, f"{report.line()}\n{report.failure.reason}\n{report.failure.detail}"
    assert report.undecided == 0
    assert report.acknowledged > 0, report.line()
    assert report.faults or conditions_of(seed).stress is None or report.nodes < 3, report.line()


@pytest.mark.parametrize(
    "faults",
    first_in_ci(
        [("snapshot", "kill", "pause"), ("members", "transfer", "partition"), ("wipe", "transfer", "power cut")]
    ),
)
@pytest.mark.slow
def test_transactions_stay_atomic_and_isolated_under_simulated_faults(faults: tuple[str, ...]) -> None:
    report = simulate(1, 15.0, TRANSACTIONS._replace(faults=faults, fault_seconds=15))
    assert report.failure is None, f"{report.line()}\n{report.failure.reason}\n{report.failure.detail}"


@pytest.mark.parametrize("faults", first_in_ci([("transfer", "partition", "members"), ("snapshot", "kill", "wipe")]))
@pytest.mark.parametrize(
    "conditions",
    [TRANSACTIONS._replace(scripters=2, types=("string", "list", "set", "zset")), LEASED, EVENTS, RANGES],
    ids=["transactions", "leased", "events", "ranges"],
)
@pytest.mark.slow
def test_simulation_finds_no_violation_when_long_writes_are_applied_in_steps(
    conditions: Conditions, faults: tuple[str, ...], monkeypatch: pytest.MonkeyPatch
) -> None:
    pauses = []
    apply = LongEntries.apply
    monkeypatch.setattr(LongEntries, "apply", lambda *args: apply(*args) and not pauses.append(1))
    # Killed nodes stay down for seconds, in which no entry can pause.
    seconds = 30 if "kill" in faults else 12
    conditions = conditions._replace(fault_mean_us=seconds * 60_000)
    with closing(World(5, conditions._replace(faults=faults, fault_seconds=seconds, entry_pause_us=15_000))) as world:
        run_until(world, 1, lambda: len(pauses) > 20)


@pytest.mark.slow
def test_simulator_accepts_script_results_with_numbers_too_large_for_lua() -> None:
    world = World(1, SCRIPTS)
    world.ledger._values = 1 << 53
    run_until(world, 15, lambda: world.ledger.judged > 10)


@pytest.mark.slow
@pytest.mark.parametrize("faults", first_in_ci([("kill", "snapshot", "pause", "reset"), ("transfer", "partition")]))
def test_subscribers_on_all_simulated_nodes_receive_messages_in_same_order(faults: tuple[str, ...]) -> None:
    world = World(7, MESSAGES._replace(faults=faults))
    run_until(world, 15, lambda: messages_received(world.clients) > 100)


@pytest.mark.slow
@pytest.mark.parametrize("faults", first_in_ci([("transfer", "partition"), ("kill", "snapshot", "pause")]))
def test_key_watchers_see_same_changes_on_every_simulated_node(faults: tuple[str, ...]) -> None:
    world = World(7, EVENTS._replace(faults=faults))
    run_until(world, 15, lambda: sum(client.seen for client in world.clients if isinstance(client, KeyWatcher)) > 100)


@pytest.mark.parametrize(
    "faults", first_in_ci([("transfer", "partition", "clock step"), ("kill", "snapshot", "pause")])
)
@pytest.mark.slow
def test_fencing_token_lets_only_lock_holder_write_under_simulated_faults(faults: tuple[str, ...]) -> None:
    world = World(7, LOCKS._replace(faults=faults))
    register = register_of(world.clients)
    assert register is not None
    run_until(world, 60, lambda: min(len(register.holders), register.writes, register.refused) > 10)


@pytest.mark.slow
@pytest.mark.parametrize("keys_at_once", [0, 5_000])
def test_reading_and_deleting_range_of_keys_is_atomic_with_and_without_sorted_index(
    keys_at_once: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(key_ranges, "AT_ONCE_KEYS", keys_at_once)
    monkeypatch.setattr(key_orders, "AT_ONCE_KEYS", keys_at_once)
    world = World(7, RANGES)
    readers = [client for client in world.clients if isinstance(client, RangeClient)]
    run_until(world, 15, lambda: sum(reader.ranges_read for reader in readers) > 20)


@pytest.mark.slow
def test_reading_and_deleting_range_of_keys_is_atomic_while_nodes_gain_and_lose_room_for_sorted_index(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(key_ranges, "AT_ONCE_KEYS", 0)
    monkeypatch.setattr(key_orders, "AT_ONCE_KEYS", 0)
    monkeypatch.setattr(key_orders, "ORDERED_SHARE", 0)  # a pass reads one bucket in each step
    rooms, passes = cycle([0] * 10 + [1 << 30]), []
    monkeypatch.setattr(MemoryBudget, "cache_room", lambda *_sizes: next(rooms))
    monkeypatch.setattr(key_orders, "query_of", lambda args: passes.append(args) or key_ranges.query_of(args))
    world = World(7, RANGES)
    readers = [client for client in world.clients if isinstance(client, RangeClient)]
    run_until(world, 30, lambda: min(len(passes), sum(reader.ranges_read for reader in readers)) > 20)


@pytest.mark.slow
@pytest.mark.parametrize("faults", [("transfer",), ("transfer", "kill"), ("transfer", "wipe", "lost write")])
def test_blocking_pops_lose_or_duplicate_no_element_under_simulated_faults(faults: tuple[str, ...]) -> None:
    report = simulate(1, 1.0, QUEUES._replace(faults=faults))
    assert report.failure is None, f"{report.line()}\n{report.failure.reason}\n{report.failure.detail}"


def trace_of(seed: int, conditions: Conditions = ANY) -> tuple[list[str], int, int]:
    world = World(seed, conditions)
    world.run(1)
    return world.events(), world.network.sent, world.ledger.acknowledged


@pytest.mark.slow
def test_simulation_that_uses_c_extension_for_redis_protocol_is_deterministic() -> None:
    conditions = SHARED._replace(fault_mean_us=500_000, pause_us=200_000, fault_seconds=5)
    with closing(World(2, conditions)) as world:
        world.run(1)
    assert min(world.counts[f"command batches of {role}"] for role in ("leaders", "followers")) > 0
    assert min(world.counts[f"script groups of {role}"] for role in ("leaders", "followers")) > 0
    assert trace_of(2, conditions) == (world.events(), world.network.sent, world.ledger.acknowledged)


@pytest.mark.slow
def test_simulation_with_small_buckets_has_deep_tables_and_is_deterministic() -> None:
    conditions = SMALL_BUCKETS._replace(fault_seconds=5)
    assert trace_of(1, conditions) == trace_of(1, conditions)
    world = World(1, conditions)

    def depth() -> int:
        machines = [host.process.state.machine for host in world.hosts.values() if host.process is not None]
        return max((machine.databases[0].table.depth() for machine in machines), default=0)

    run_until(world, 1, lambda: depth() >= 5)


@pytest.mark.slow
def test_same_seed_gives_identical_simulation() -> None:
    assert trace_of(3) == trace_of(3) != trace_of(9)


@pytest.mark.nightly
@pytest.mark.parametrize(("conditions", "seeds"), [(CROWD, (0, 1, 2)), (LEASED, (1, 2))], ids=["crowd", "leased"])
def test_skipping_idle_ticks_does_not_change_simulation(
    conditions: Conditions, seeds: tuple[int, ...], monkeypatch: pytest.MonkeyPatch
) -> None:
    """Seeds with a message and a tick in the same microsecond are left out, since scheduling order decides there."""
    # The lag is sampled whenever a node wakes, so a sleeping node notices up to MEASURE_MS later that it is behind.
    monkeypatch.setattr(lag, "FORWARD_MS", inf)
    monkeypatch.setattr(CutOffDetector, "_count_behind", lambda *_arguments: 0)
    slept = [trace_of(seed, conditions) for seed in seeds]
    monkeypatch.setattr(Node, "ticks_until_due", lambda _node: 1)
    monkeypatch.setattr(Node, "pass_ticks", lambda node, count: [node.tick() for _ in range(count)])
    assert [trace_of(seed, conditions) for seed in seeds] == slept


@pytest.mark.slow
def test_simulator_seeds_vary_size_at_which_entry_counts_as_large() -> None:
    assert min(World(seed).large_bytes for seed in SEEDS) == 0
    assert max(World(seed).large_bytes for seed in SEEDS) == replication.node.LARGE_BYTES


@pytest.mark.parametrize(("nodes", "disk_us", "waits"), [(1, 100, True), (1, 2000, False), (3, 100, False)])
@pytest.mark.slow
def test_event_loop_waits_for_disk_only_on_single_node_with_fast_disk(
    nodes: int, disk_us: int, waits: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(Process, "_disk_us", lambda _process: disk_us)
    world = World(1, Conditions(nodes, ("kill",), 10_000_000, 500_000))
    world.run(60)
    assert world.ledger.acknowledged > 10
    assert bool(world.counts["waits for a disk"]) is waits


@pytest.mark.slow
def test_simulator_seeds_cover_both_lease_reads_and_read_index() -> None:
    assert {World(seed).settings.leader_lease for seed in range(60)} == {True, False}
    world = World(1, LEASED._replace(fault_seconds=3))
    world.run(1)
    assert {type(host.process.node) for host in world.hosts.values() if host.process is not None} == {LeasedNode}
    assert max(abs(host.drift - 1.0) for host in world.hosts.values()) > DRIFT


@pytest.mark.parametrize("seed", first_in_ci(range(3)))
@pytest.mark.slow
def test_relative_ttls_keep_their_duration_despite_simulated_clock_jumps(seed: int) -> None:
    world = World(seed, Conditions(3, ("clock step", "transfer", "kill"), 700_000, 1_000_000))
    run_until(world, 60, lambda: world.counts["clock step"] > 10 and world.counts["lifetimes"] > 0)


RENEWED = Conditions(3, ("kill",), 1_000_000, 500_000)


def levels_of(world: World) -> set[int]:
    return {host.process.state.machine.level for host in world.hosts.values() if host.process is not None}


@pytest.mark.slow
def test_simulator_seeds_cover_every_initial_cluster_version() -> None:
    assert {World(seed).first_level for seed in SEEDS} == set(range(OLDEST_SERVING_LEVEL, NEWEST_LEVEL + 1))


@pytest.mark.slow
@pytest.mark.parametrize("level", range(OLDEST_SERVING_LEVEL, NEWEST_LEVEL))
def test_simulated_rolling_upgrade_reaches_newest_cluster_version(level: int) -> None:
    world = World(6, RENEWED._replace(first_level=level))
    assert {host.feature_level for host in world.hosts.values()} == {level}
    assert levels_of(world) == {OLDEST_LEVEL}
    run_until(world, 40, lambda: levels_of(world) == {NEWEST_LEVEL})
    assert {host.feature_level for host in world.hosts.values()} == {NEWEST_LEVEL}


@pytest.mark.nightly
@pytest.mark.parametrize("level", range(OLDEST_SERVING_LEVEL, NEWEST_LEVEL))
def test_simulator_detects_cluster_version_raised_before_all_nodes_are_upgraded(
    level: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    look = Levels.check

    def believe_all(levels: Levels, node: Node) -> None:
        levels._announced_by = lambda _peer: NEWEST_LEVEL
        look(levels, node)

    monkeypatch.setattr(Levels, "check", believe_all)
    # The bug shows only with an upgraded leader and a member that is not upgraded yet.
    conditions = RENEWED._replace(faults=("kill", "transfer", "transfer"), first_level=level)
    failures = (simulate(seed, 20, conditions).failure for seed in range(20))
    assert next(filter(None, failures)).reason.startswith("nobody gets what it cannot read")
