"""``read_mode`` follower-lease beside the default mode and Redis: ``python -m bench.features.local_reads``.

    mixed-get     GET's median at 5,000 random arrivals a second, of which 5 % are SETs
    mixed-rate    the rate of 50 clients with that mix
    kill-leader   the longest time without an acknowledged write after kill -9, at the two nodes that remain
    kill-follower the same

Redan's clients are at all three nodes, and those of Redis at the primary, where a write waits for a replica's disk. In
the last two rows, one client at each node reads 50 times a second. The sides take short turns in a shuffled order,
and a figure is the median of a side's rounds. The last column has the share of local reads at the leader and at each
follower; for a kill, that of the time before it.
"""

from __future__ import annotations

import argparse
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack
from functools import partial
from itertools import pairwise
from random import Random, uniform
from statistics import median
from time import monotonic, sleep
from typing import Final

from bench.apps.deployments import Deployment, deployed
from bench.apps.drivers import Driver, driving
from bench.apps.loads import LOADS, Load
from bench.lib.clusters import NODES, RedanCluster
from bench.lib.experiment import Cell, Table, print_and_save, progress
from bench.lib.read_leases import (
    FOLLOWER_LEASE,
    OPTIONS,
    Reads,
    local_shares,
    on_loopback,
    reading_at,
    reads_at,
    repeating_at,
    wait_for_leases,
)

REDIS, DEFAULT = "Redis", "default mode"
MODES: Final = {DEFAULT: (), FOLLOWER_LEASE: OPTIONS}
MIXED: Final = LOADS["get-1"]._replace(steps=LOADS["get-1"].steps + LOADS["set-1"].steps, second_step_share=0.05)
WARM_UP_SHARE: Final = 0.2
WRITE_EVERY_SECONDS: Final = 0.005
BEFORE_KILL_SECONDS: Final = (0.7, 0.8)
"""Longer than the promise that a restarted node assumes, and random, so that kills meet leases of every age."""
AFTER_KILL_SECONDS: Final = 0.3
"""Writes are watched until one is acknowledged this long after the kill, because one may be under way at that time."""
PAUSE_SECONDS_MAX: Final = 30.0

TITLES: Final = {
    "mixed-get": "GET's median with 5 % writes, ms",
    "mixed-rate": "Commands per s with 5 % writes",
    "kill-leader": "Pause of writes after kill -9 of the leader, ms",
    "kill-follower": "Pause of writes after kill -9 of a follower, ms",
}
BESIDE_REDIS: Final[dict[str, tuple[Load, int]]] = {
    "mixed-get": (MIXED, 5000),
    "mixed-rate": (MIXED, 0),
}
"""The load of a row and its arrivals per second, or 0 for clients that never pause."""
HEAD: Final = ("Measure", REDIS, *MODES, "Local reads")

Turn = Callable[[int], tuple[float, Sequence[Reads]]]
"""Takes the number of a round; returns one side's figure, and the reads at its nodes."""


def compare(name: str, turns: Mapping[str, Turn], rounds: int) -> list[Cell]:
    """Let the sides take their turns, and return the row."""
    random = Random(name)
    figures: dict[str, list[float]] = {side: [] for side in turns}
    reads = []
    for number in range(rounds):
        for side in random.sample(list(turns), len(turns)):
            figure, its_reads = turns[side](number)
            figures[side].append(figure)
            reads += [its_reads] * (side == FOLLOWER_LEASE)
    for side, values in figures.items():
        progress(f"{name}, {side}: {' '.join(f'{value:.5g}' for value in values)}")
    medians = {side: median(values) for side, values in figures.items()}
    shares = local_shares([Reads(*map(sum, zip(*node, strict=True))) for node in zip(*reads, strict=True)])
    return [TITLES[name], *map(medians.get, (REDIS, *MODES)), shares]


def turn_of_load(
    deployment: Deployment, driver: Driver, arrivals: int, seconds: float, seed: int
) -> tuple[float, Sequence[Reads]]:
    """Return the median latency at so many arrivals a second, or without any, the rate."""
    ports = deployment.ports("all")
    nodes = on_loopback(ports) if deployment.product == "redan" else []
    # The leases have run out during the turns of the other sides.
    wait_for_leases(nodes)
    run = partial(_median_ms, driver, arrivals, seed) if arrivals else partial(_rate, driver)
    run(seconds * WARM_UP_SHARE)
    before = reads_at(nodes)
    figure = run(seconds)
    reads = reads_at(nodes, before)
    deployment.wait_for_snapshots()
    if deployment.ports("all") != ports:
        raise RuntimeError("the leader has changed")
    return figure, reads


def _median_ms(driver: Driver, arrivals: int, seed: int, seconds: float) -> float:
    return median(driver.latencies(seconds, arrivals, seed))


def _rate(driver: Driver, seconds: float) -> float:
    jobs, took = driver.run(seconds)
    return jobs / took


def beside_redis(names: Sequence[str], options: argparse.Namespace) -> Iterator[list[Cell]]:
    """Measure the rows of BESIDE_REDIS."""
    with ExitStack() as servers:
        sides = {REDIS: servers.enter_context(deployed("redis", NODES))}
        sides |= {side: servers.enter_context(deployed("redan", NODES, flags)) for side, flags in MODES.items()}
        for deployment in sides.values():
            with deployment.client() as client:
                MIXED.prepare(client)
        for name in names:
            load, arrivals = BESIDE_REDIS[name]
            with ExitStack() as clients:
                turns: dict[str, Turn] = {}
                for side, each in sides.items():
                    driver = driving(load, each.ports("all"), waits_for_replica=each.waits_for_replica)
                    turns[side] = partial(turn_of_load, each, clients.enter_context(driver), arrivals, options.seconds)
                yield compare(name, turns, options.rounds)


def _leader_first(cluster: RedanCluster) -> list[int]:
    leader = cluster.leader()
    return sorted(cluster.numbers, key=lambda number: number != leader)


def turn_of_kill(cluster: RedanCluster, of_leader: bool, number: int) -> tuple[float, Sequence[Reads]]:
    """Kill a node and start it again; return the longest time without an acknowledged write, in ms."""
    numbers = _leader_first(cluster)
    nodes = on_loopback([cluster.resp_ports[each] for each in numbers])
    place = 0 if of_leader else 1 + number % 2
    spared = nodes[:place] + nodes[place + 1 :]
    with reading_at(nodes), repeating_at(spared, b"SET written x", WRITE_EVERY_SECONDS) as written:
        before = reads_at(nodes)
        sleep(uniform(*BEFORE_KILL_SECONDS))
        # A node whose lease was recalled would cause no pause.
        wait_for_leases(nodes)
        reads = reads_at(nodes, before)
        killed = monotonic()
        cluster.kill(numbers[place])
        while max(written, default=0) < killed + AFTER_KILL_SECONDS:
            if monotonic() > killed + PAUSE_SECONDS_MAX:
                raise TimeoutError(f"no write was acknowledged within {PAUSE_SECONDS_MAX:g} s of the kill")
            sleep(AFTER_KILL_SECONDS)
    cluster.start_node(numbers[place])
    cluster.wait_until_whole()
    times = [killed, *sorted(time for time in written if time > killed)]
    return 1000 * max(later - earlier for earlier, later in pairwise(times)), reads


def kills(names: Sequence[str], options: argparse.Namespace) -> Iterator[list[Cell]]:
    """Measure the pauses of writes."""
    with ExitStack() as stack:
        clusters = {side: stack.enter_context(RedanCluster(NODES, flags)) for side, flags in MODES.items()}
        for cluster in clusters.values():
            cluster.start()
        for name in names:
            turns = {side: partial(turn_of_kill, each, name == "kill-leader") for side, each in clusters.items()}
            yield compare(name, turns, options.rounds)


def main() -> None:
    """Print the table."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--only", nargs="+", choices=TITLES, default=list(TITLES))
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--seconds", type=float, default=1, help="of a turn")
    options = parser.parse_args()
    rows: list[list[Cell]] = []
    for part, its_rows in (
        (beside_redis, BESIDE_REDIS),
        (kills, ("kill-leader", "kill-follower")),
    ):
        if names := [name for name in its_rows if name in options.only]:
            rows += part(names, options)
    print_and_save("local_reads", Table("", HEAD, rows))


if __name__ == "__main__":
    main()
