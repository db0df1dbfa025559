"""What applications do, on one node and on three, beside Redis and Valkey with ``appendfsync always``.

Usage: python -m bench.apps [--rounds N] [--seconds S] [--quick]. A full run takes about 6 minutes, and needs
``make bench-tools``. To profile one load: ``--load limiter --product redan --nodes 3 --rounds 1 --seconds 10``.
``--delays`` gives all servers a round trip of 1 ms between them and syncs of 2 ms. ``--shared-connection`` puts the 50
clients on one connection, as ioredis and Lettuce do.

Guarantees: all servers stay up, and take turns in every round of a load; who goes first rotates. A load is left out of
the result, and the exit code is 1, if a reply or the data that it leaves is wrong, or if the leader changes. Only a
complete run replaces bench/results/apps.json; others go to bench/results/quick/.
Leaves to the caller: a machine that does nothing else.
"""

from __future__ import annotations

import argparse
import shutil
import sys
from collections.abc import Callable, Sequence
from contextlib import ExitStack
from time import monotonic, sleep
from typing import Final, get_args

from bench.apps.deployments import PEERS, Deployment, Product, Route, deployed
from bench.apps.drivers import BULLMQ, Driver, driving
from bench.apps.first_script import measure_first_scripts
from bench.apps.loads import COMMANDS, LOADS
from bench.apps.tables import SIZES, Result, Series, all_tables
from bench.lib import interpreter
from bench.lib.report import environment, significant, write

Say = Callable[[str], None]
ROUNDS: Final = 5
SECONDS: Final = 0.6
BULLMQ_FACTOR: Final = 2
"""BullMQ's rounds are so many times longer, because each ends with a backlog of jobs that has to drain."""
SETTLE_SECONDS: Final = 0.03
"""After its last reply a load leaves work to followers and replicas, which belongs to its processor time."""
FIRST_SCRIPT: Final = "first-script"
MICROSECONDS: Final = 1_000_000


class Contestant:
    """One load on one deployment by one route, and its rounds so far."""

    def __init__(self, name: str, deployment: Deployment, route: Route, stack: ExitStack, *, is_shared: bool) -> None:
        self.deployment = deployment
        self.jobs = 0
        self.series: Series = {"load": name, "product": deployment.product, "nodes": deployment.nodes, "route": route}
        self.series |= {"rates": [], "cpu_us": []}
        self._load = LOADS[name]
        self._route = route
        self._ports = deployment.ports(route)
        self._driver: Driver = stack.enter_context(
            driving(self._load, self._ports, waits_for_replica=deployment.waits_for_replica, is_shared=is_shared)
        )

    def run(self, seconds: float) -> tuple[float, float]:
        """Run the load; return its rate, and the µs of processor time that all servers spent for one unit of it."""
        cpu_before = self.deployment.cpu_seconds()
        try:
            jobs, took = self._driver.run(seconds)
        except RuntimeError as error:
            raise RuntimeError(f"{self}: {error}") from None
        sleep(SETTLE_SECONDS)
        cpu = self.deployment.cpu_seconds() - cpu_before
        if self.deployment.ports(self._route) != self._ports:
            raise RuntimeError(f"{self}: the leader has changed")
        self.jobs += jobs
        units = jobs * self._load.units
        return significant(units / took, 6), significant(MICROSECONDS * cpu / units, 6)

    def __str__(self) -> str:
        return "{load} on {nodes} {product}, {route}".format_map(self.series)


def parse(arguments: list[str]) -> argparse.Namespace:
    """Return the options; exits with 2 if they make no sense."""
    parser = argparse.ArgumentParser(prog="python -m bench.apps", description="Run the loads of applications.")
    names, products = [*LOADS, FIRST_SCRIPT], list(get_args(Product))
    parser.add_argument("--rounds", type=int, help=f"alternating rounds (default {ROUNDS})")
    parser.add_argument("--seconds", type=float, help=f"length of a round (default {SECONDS})")
    parser.add_argument("--load", nargs="+", choices=names, default=names, dest="loads")
    parser.add_argument("--product", nargs="+", choices=products, default=products, dest="products")
    parser.add_argument("--nodes", nargs="+", type=int, choices=list(SIZES), default=list(SIZES), dest="sizes")
    parser.add_argument(
        "--route", nargs="+", choices=get_args(Route), dest="routes", help="where Redan's clients connect"
    )
    parser.add_argument("--redan-option", action="append", default=[], metavar="=--FLAG=VALUE", dest="redan_options")
    parser.add_argument("--delays", action="store_true", help="a round trip of 1 ms and syncs of 2 ms, for all")
    parser.add_argument("--shared-connection", action="store_true", help="all clients use one connection")
    parser.add_argument("--quick", action="store_true", help="to see that it works; results stay apart")
    options = parser.parse_args(arguments)
    options.rounds = options.rounds or (1 if options.quick else ROUNDS)
    options.seconds = options.seconds or (0.1 if options.quick else SECONDS)
    is_whole = (options.loads, options.products, options.sizes) == (names, products, list(SIZES))
    is_whole &= not (options.delays or options.shared_connection)
    options.is_complete = is_whole and not (options.quick or options.routes or options.redan_options)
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
    if deployment.product != "redan" or deployment.nodes == 1:
        return ("all",)
    return chosen or (get_args(Route) if name in COMMANDS else ("all",))


def measure_load(name: str, deployments: Sequence[Deployment], options: argparse.Namespace, say: Say) -> list[Series]:
    """Run all rounds of a load on empty servers. Raise RuntimeError if its results are wrong."""
    load = LOADS[name]
    seconds = options.seconds * (BULLMQ_FACTOR if name == "bullmq" else 1)
    for deployment in deployments:
        with deployment.client() as client:
            if (reply := client.call(b"FLUSHALL", b"SYNC")) != b"OK":
                raise RuntimeError(f"FLUSHALL on {deployment.product} answered {reply!r}")
            load.prepare(client)
    with ExitStack() as stack:
        contestants = [
            Contestant(name, deployment, route, stack, is_shared=options.shared_connection)
            for deployment in deployments
            # WAITAOF blocks its connection, so clients that share one would wait for each other.
            if not (options.shared_connection and deployment.waits_for_replica)
            for route in routes_of(name, deployment, options.routes)
        ]
        for contestant in contestants:
            # Not counted: scripts are loaded, and Node compiles BullMQ.
            contestant.run(seconds if name == "bullmq" else min(seconds, SECONDS) / 3)
        for number in range(options.rounds if contestants else 0):
            first = number % len(contestants)
            for contestant in contestants[first:] + contestants[:first]:
                rate, cpu_us = contestant.run(seconds)
                contestant.series["rates"].append(rate)
                contestant.series["cpu_us"].append(cpu_us)
                say(f"round {number + 1}: {contestant}: {rate:,.0f}/s, {cpu_us:.1f} µs")
    for deployment in deployments:
        jobs = sum(contestant.jobs for contestant in contestants if contestant.deployment is deployment)
        with deployment.client() as client:
            if not load.is_intact(client, jobs):
                raise RuntimeError(f"{deployment.nodes} {deployment.product}: the data is wrong after {jobs} jobs")
    return [contestant.series for contestant in contestants]


def measure(options: argparse.Namespace, say: Say) -> Result:
    """Run the chosen loads. One that fails does not stop the others."""
    result: Result = {"series": [], "first_scripts": {}, "failures": []}
    names = [name for name in LOADS if name in options.loads]
    with ExitStack() as stack:
        deployments = [
            stack.enter_context(deployed(product, nodes, options.redan_options, has_delays=options.delays))
            for nodes in options.sizes
            for product in options.products
            if names
        ]
        for deployment in deployments:
            say(f"{deployment.product} runs as {', '.join(map(str, deployment.pids))}")
        for name in names:
            try:
                result["series"] += measure_load(name, deployments, options, say)
            except (RuntimeError, OSError) as error:
                result["failures"].append(f"{name}: {error}")
                say(f"FAILED {name}: {error}")
    if FIRST_SCRIPT in options.loads and "redan" in options.products:
        try:
            result["first_scripts"] = measure_first_scripts(options.rounds, options.sizes, options.redan_options)
        except (RuntimeError, OSError, ValueError) as error:
            result["failures"].append(f"{FIRST_SCRIPT}: {error}")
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

    machine = environment()
    machine["versions"]["python of the nodes"] = interpreter.description()
    result = measure(options, say)
    settings = {"rounds": options.rounds, "seconds": options.seconds}
    content = {"environment": machine, "settings": settings, "took_seconds": round(monotonic() - started), **result}
    path = write("apps", content, quick=not options.is_complete or bool(result["failures"]))
    print(f"Redan runs on {interpreter.description()}.\n\n{all_tables(result)}")
    for failure in result["failures"]:
        print(f"\nFAILED {failure}")
    print(f"\nWritten: {path}")
    return 1 if result["failures"] else 0
