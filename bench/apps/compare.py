"""What applications do, on one node and on three, beside Redis with ``appendfsync always``.

Usage: python -m bench.apps [--rounds N] [--seconds S] [--quick]. It needs ``make bench-tools``.
docs/reference/performance.md describes the method.

Guarantees: the servers of one size take turns in every round of a load; who goes first rotates. A load is left out of
the result, and the exit code is 1, if a reply or the data that it leaves is wrong, or if the leader changes or slows
writes.
Leaves to the caller: a machine that does nothing else.
"""

from __future__ import annotations

import argparse
import shutil
import sys
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from time import monotonic, sleep
from typing import Final, get_args

from bench.apps.deployments import PEERS, Deployment, Route, deployed
from bench.apps.drivers import BULLMQ, Driver, driving
from bench.apps.loads import LIMITED_USER, LOADS, READS
from bench.apps.tables import SIZES, Result, Series, all_tables
from bench.lib import interpreter
from bench.lib.read_leases import FOLLOWER_LEASE, READ_EVERY_SECONDS, on_loopback, reads_at, repeating_at
from bench.lib.report import median, percentile, significant, write

Say = Callable[[str], None]
ROUNDS: Final = 9
SECONDS: Final = 2.0
WARM_UP_SHARE: Final = 0.5
LATENCY_TURN_SHARE: Final = 0.5
"""Turns with random arrivals are shorter, because there are twice as many."""
SHARES_OF_CAPACITY: Final = (0.2, 0.5)
SETTLE_SECONDS: Final = 0.03
"""After its last reply a load leaves work to followers and replicas, which belongs to its processor time."""
FLUSH: Final = b"FLUSHDB SYNC"
"""FLUSHALL would restart the timer of Redis's next snapshot."""
DEFAULT_LOADS: Final = ("bullmq", "limiter", "lock", "get-1", "set-1", "set-16")
MICROSECONDS: Final = 1_000_000


class Contestant:
    """One load on one deployment by one route, and its rounds so far."""

    def __init__(
        self, name: str, deployment: Deployment, route: Route, stack: ExitStack, *, is_shared: bool, is_limited: bool
    ) -> None:
        self.deployment = deployment
        self.jobs = 0
        self.series: Series = {"load": name, "product": deployment.product, "nodes": deployment.nodes, "route": route}
        self.series |= {"is_limited": is_limited, "rates": [], "cpu_us": [], "snapshots": 0, "latency": {}}
        self._load = LOADS[name]
        self._route = route
        self._ports = deployment.ports(route)
        if is_limited:
            deployment.require_ok(LIMITED_USER)
        self._driver: Driver = stack.enter_context(
            driving(
                self._load,
                self._ports,
                waits_for_replica=deployment.waits_for_replica,
                is_shared=is_shared,
                is_limited=is_limited,
            )
        )

    def take_turn(self, seconds: float) -> tuple[int, float, float]:
        """Run the load; return the number of jobs, their seconds, and the processor time of all servers."""
        cpu_before = self.deployment.cpu_seconds()
        try:
            jobs, took = self._driver.run(seconds)
        except RuntimeError as error:
            raise RuntimeError(f"{self}: {error}") from None
        return jobs, took, self._end_turn(jobs) - cpu_before

    def run(self, seconds: float) -> tuple[float, float]:
        """Run the load; return its rate, and the µs of processor time that all servers spent for one unit of it."""
        jobs, took, cpu = self.take_turn(seconds)
        if not jobs:
            raise RuntimeError(f"{self}: no job was finished in {seconds:g} s")
        units = jobs * self._load.units
        return significant(units / took, 6), significant(MICROSECONDS * cpu / units, 6)

    def latency(self, seconds: float, rate: float, seed: int) -> tuple[float, float]:
        """Let so many units a second arrive at random; return the median and 99th percentile of a job's ms."""
        try:
            latencies = self._driver.latencies(seconds, rate / self._load.units, seed)
        except RuntimeError as error:
            raise RuntimeError(f"{self}: {error}") from None
        self._end_turn(len(latencies))
        return percentile(latencies, 50), percentile(latencies, 99)

    @contextmanager
    def using_leases(self, figures: Series) -> Iterator[None]:
        """With follower leases, also read at each node, and add the share of local reads to ``figures``.

        A node that nobody reads from holds no lease, so a load of writes would not show the cost of the mode.
        """
        if self.deployment.product != FOLLOWER_LEASE:
            yield
            return
        nodes = on_loopback(self.deployment.ports("all"))
        before = reads_at(nodes)
        with repeating_at(nodes, b"GET unwritten", READ_EVERY_SECONDS):
            yield
        local, total = map(sum, zip(*reads_at(nodes, before), strict=True))
        figures.setdefault("local_percent", []).append(round(100 * local / max(1, total)))

    def _end_turn(self, jobs: int) -> float:
        """Leave no work for the turn of another server; return the processor time before the clean-up."""
        self.jobs += jobs
        sleep(SETTLE_SECONDS)
        self.deployment.wait_for_snapshots()
        cpu = self.deployment.cpu_seconds()
        if self.deployment.ports(self._route) != self._ports:
            raise RuntimeError(f"{self}: the leader has changed")
        if self.deployment.has_slowed_writes():
            raise RuntimeError(f"{self}: flow control has slowed the writes")
        if self._load.expires_soon:
            self.deployment.require_ok(FLUSH)
            sleep(SETTLE_SECONDS)
        return cpu

    def __str__(self) -> str:
        user = ", limited user" if self.series["is_limited"] else ""
        return "{load} on {nodes} {product}, {route}".format_map(self.series) + user


def parse(arguments: list[str]) -> argparse.Namespace:
    """Return the options; exits with 2 if they make no sense."""
    parser = argparse.ArgumentParser(prog="python -m bench.apps", description="Run the loads of applications.")
    products = [*PEERS, "redan", FOLLOWER_LEASE]
    with_steps = [name for name, load in LOADS.items() if load.steps]
    parser.add_argument("--rounds", type=int, help=f"alternating rounds (default {ROUNDS})")
    parser.add_argument("--seconds", type=float, help=f"length of each side's turn in a round (default {SECONDS})")
    parser.add_argument("--load", nargs="+", choices=LOADS, default=list(DEFAULT_LOADS), dest="loads")
    parser.add_argument("--product", nargs="+", choices=products, default=["redis", "redan"], dest="products")
    parser.add_argument(
        "--latency",
        nargs="*",
        choices=with_steps,
        default=["limiter", READS, "set-1"],
        help="which of the loads also get random arrivals",
    )
    parser.add_argument("--nodes", nargs="+", type=int, choices=list(SIZES), default=list(SIZES), dest="sizes")
    parser.add_argument(
        "--route", nargs="+", choices=get_args(Route), dest="routes", help="where Redan's clients connect"
    )
    parser.add_argument("--redan-option", action="append", default=[], metavar="=--FLAG=VALUE", dest="redan_options")
    parser.add_argument("--delays", action="store_true", help="a round trip of 1 ms and syncs of 2 ms, for all")
    parser.add_argument("--shared-connection", action="store_true", help="all clients use one connection")
    parser.add_argument("--quick", action="store_true", help="to see that it works")
    options = parser.parse_args(arguments)
    options.rounds = options.rounds or (1 if options.quick else ROUNDS)
    options.seconds = options.seconds or (0.1 if options.quick else SECONDS)
    return options


def missing_tools(options: argparse.Namespace) -> list[str]:
    """Return what the chosen loads and products need and is not installed."""
    missing = [program.name for name, program in PEERS.items() if name in options.products and not program.exists()]
    if "bullmq" in options.loads and not (BULLMQ.exists() and shutil.which("node")):
        missing.append("BullMQ")
    return missing if shutil.which("cc") else [*missing, "a C compiler"]


def routes_of(name: str, deployment: Deployment, chosen: Sequence[Route] | None) -> Sequence[Route]:
    """Return the ways in which a load goes to a deployment."""
    if deployment.waits_for_replica and LOADS[name].clients == 1:
        # The rate would be that of a timer: see make_primary_ask_replicas in jobs.c.
        return ()
    if deployment.product in PEERS or deployment.nodes == 1:
        return ("all",)
    if deployment.product == "lease":
        return ("leader",)
    return chosen or (("all", "leader") if (name, deployment.product) == (READS, "redan") else ("all",))


def in_turns(contestants: Sequence[Contestant], rounds: int) -> Iterator[tuple[int, Contestant]]:
    """Yield each round's number with each contestant; who goes first rotates."""
    for number in range(rounds):
        for place in range(len(contestants)):
            yield number + 1, contestants[(number + place) % len(contestants)]


def measure_rates(contestants: Sequence[Contestant], options: argparse.Namespace, say: Say) -> None:
    """Add the rates of clients that never pause to each series."""
    for contestant in contestants:
        # Not counted: scripts are loaded, and Node compiles BullMQ.
        contestant.take_turn(options.seconds * WARM_UP_SHARE)
    for number, contestant in in_turns(contestants, options.rounds):
        snapshots = contestant.deployment.snapshots()
        with contestant.using_leases(contestant.series):
            rate, cpu_us = contestant.run(options.seconds)
        contestant.series["snapshots"] += contestant.deployment.snapshots() - snapshots
        contestant.series["rates"].append(rate)
        contestant.series["cpu_us"].append(cpu_us)
        say(f"round {number}: {contestant}: {rate:,.0f}/s, {cpu_us:.1f} µs")


def measure_latencies(contestants: Sequence[Contestant], options: argparse.Namespace, say: Say) -> None:
    """Add the latencies with random arrivals to each series. All get the same arrivals."""
    capacities = [median(each.series["rates"]) for each in contestants]
    for share in SHARES_OF_CAPACITY:
        for number, contestant in in_turns(contestants, options.rounds):
            rate = significant(share * min(capacities))
            found = contestant.series["latency"].setdefault(f"{share:.0%}", {"rate": rate, "p50": [], "p99": []})
            with contestant.using_leases(found):
                p50, p99 = contestant.latency(options.seconds * LATENCY_TURN_SHARE, rate, seed=number)
            found["p50"].append(p50)
            found["p99"].append(p99)
            say(f"round {number}: {contestant}: at {rate:,.0f}/s, p50 {p50:.2f} ms, p99 {p99:.2f} ms")


def measure_load(name: str, deployments: Sequence[Deployment], options: argparse.Namespace, say: Say) -> list[Series]:
    """Run all rounds of a load on empty servers. Raise RuntimeError if its results are wrong."""
    load = LOADS[name]
    deployments = [each for each in deployments if each.product != "lease" or name == READS]
    for deployment in deployments:
        deployment.require_ok(FLUSH)
        with deployment.client() as client:
            load.prepare(client)
    with ExitStack() as stack:
        contestants = [
            Contestant(name, deployment, route, stack, is_shared=options.shared_connection, is_limited=is_limited)
            for deployment in deployments
            # WAITAOF blocks its connection, so clients that share one would wait for each other.
            if not (options.shared_connection and deployment.waits_for_replica)
            for route in routes_of(name, deployment, options.routes)
            for is_limited in (False, True)
            if not is_limited or (name, deployment.product, deployment.nodes) == ("limiter", "redan", 1)
        ]
        measure_rates(contestants, options, say)
        if name in options.latency:
            measure_latencies([each for each in contestants if not each.series["is_limited"]], options, say)
    for deployment in deployments:
        jobs = sum(contestant.jobs for contestant in contestants if contestant.deployment is deployment)
        with deployment.client() as client:
            if not load.is_intact(client, jobs):
                raise RuntimeError(f"{deployment.nodes} {deployment.product}: the data is wrong after {jobs} jobs")
    return [contestant.series for contestant in contestants]


def measure(options: argparse.Namespace, say: Say) -> Result:
    """Run the chosen loads. One that fails does not stop the others."""
    result: Result = {"series": [], "failures": []}
    names = [name for name in LOADS if name in options.loads]
    for nodes in options.sizes:
        compares_reads = nodes > 1 and READS in names and "redan" in options.products and not options.routes
        with ExitStack() as stack:
            deployments = [
                stack.enter_context(deployed(product, nodes, options.redan_options, has_delays=options.delays))
                for product in [*options.products, *["lease"] * compares_reads]
                if nodes > 1 or product != FOLLOWER_LEASE
            ]
            for deployment in deployments:
                say(f"{deployment.product} runs as {', '.join(map(str, deployment.pids))}")
            for name in names:
                try:
                    result["series"] += measure_load(name, deployments, options, say)
                except (RuntimeError, OSError) as error:
                    result["failures"].append(f"{name}: {error}")
                    say(f"FAILED {name}: {error}")
    return result


def main(arguments: list[str]) -> int:
    """Measure, print the tables, write the result; return the exit code."""
    options = parse(arguments)
    if missing := missing_tools(options):
        print(f"{' and '.join(missing)} needed: make bench-tools", file=sys.stderr)
        return 1
    started = monotonic()

    def say(text: str) -> None:
        print(f"{monotonic() - started:6.0f} s  {text}", file=sys.stderr, flush=True)

    result = measure(options, say)
    settings = {"rounds": options.rounds, "seconds": options.seconds}
    path = write("apps", {"settings": settings, **result})
    print(f"Redan runs on {interpreter.description()}.\n\n{all_tables(result)}")
    for failure in result["failures"]:
        print(f"\nFAILED {failure}")
    print(f"\nWritten: {path}")
    return 1 if result["failures"] else 0
