"""Redan beside redis-server: one node of each, in one run.

Usage: python -m bench.redis [--rounds N] [--seconds S] [--only SECTION …] [--quick].

Guarantees: the two servers alternate in every round, and who goes first alternates too; figures are medians of the
rounds.
Leaves to the caller: a machine that does nothing else.
"""

from __future__ import annotations

import argparse
import shutil
import sys
from collections.abc import Callable
from time import monotonic
from typing import Any, Final

from bench.lib.comparison import Figures, figure_table, load_table
from bench.lib.load import KEYS
from bench.lib.report import REDIS_SERVER, write
from bench.lib.servers import allow_many_connections
from bench.redis.grpc_servers import measure_servers
from bench.redis.million import MillionPlan, measure_stalls, measure_starts
from bench.redis.throughput import Plan, measure_connections, measure_limits
from bench.redis.tls import measure_tls
from bench.redis.wakeups import measure_wakeups

SECTIONS: Final = {
    "limits": "50 clients, with a limit of memory or with listeners",
    "tls": "50 clients, TLS on both sides",
    "wakeups": "A client that waits for a list, durable",
    "connections": "Many connections",
    "stall": "Snapshot under a probe",
    "start": "Start",
    "grpc": "gRPC calls, 50 connections",
}
LOADS: Final = ("limits", "connections", "grpc")
"""The sections that have several figures for each load, which are shown in one row."""
FULL_ROUNDS: Final = 5
FULL_SECONDS: Final = 0.6


def parse(arguments: list[str]) -> argparse.Namespace:
    """Return the options; exits with 2 if they make no sense."""
    parser = argparse.ArgumentParser(prog="python -m bench.redis", description="Compare Redan with redis-server.")
    parser.add_argument("--rounds", type=int, default=None, help=f"alternating rounds (default {FULL_ROUNDS})")
    parser.add_argument("--seconds", type=float, default=None, help=f"length of a load (default {FULL_SECONDS})")
    parser.add_argument("--only", nargs="+", choices=SECTIONS, default=list(SECTIONS), help="sections to run")
    parser.add_argument("--quick", action="store_true", help="small sizes, to see that it works")
    options = parser.parse_args(arguments)
    options.rounds = options.rounds or (1 if options.quick else FULL_ROUNDS)
    options.seconds = options.seconds or (0.2 if options.quick else FULL_SECONDS)
    return options


def measure(section: str, options: argparse.Namespace, say: Callable[[str], None]) -> list[dict[str, Any]]:
    """Run one section; return its figures."""
    figures = Figures()
    rounds, seconds, quick = options.rounds, options.seconds, options.quick
    million = MillionPlan(rounds, keys=20_000, control_seconds=0.3) if quick else MillionPlan(rounds)
    match section:
        case "limits":
            measure_limits(Plan(rounds, seconds, keys=2000) if quick else Plan(rounds, seconds), figures, say)
        case "tls":
            measure_tls(rounds, seconds, 2000 if quick else KEYS, figures, say)
        case "wakeups":
            measure_wakeups(rounds, seconds, figures, say)
        case "connections":
            plan = Plan(rounds, seconds, connections=(100,), keys=2000) if quick else Plan(rounds, seconds)
            measure_connections(plan, figures, say)
        case "stall":
            measure_stalls(million, figures, say)
        case "start":
            measure_starts(million, figures, say)
        case "grpc":
            measure_servers(rounds, seconds, figures, say)
    return figures.as_json()


def main(arguments: list[str]) -> int:
    """Run the sections that are asked for; return the exit code."""
    options = parse(arguments)
    if shutil.which(REDIS_SERVER) is None or shutil.which("redis-benchmark") is None:
        print("redis-server and redis-benchmark are needed: make bench-tools debian-bench", file=sys.stderr)
        return 1
    files_max = allow_many_connections()
    started = monotonic()

    def say(text: str) -> None:
        print(f"{monotonic() - started:6.0f} s  {text}", file=sys.stderr, flush=True)

    settings = {"rounds": options.rounds, "seconds": options.seconds, "open_files_max": files_max}
    for section in options.only:
        figures = measure(section, options, say)
        path = write(section, {"settings": settings, "figures": figures})
        table = load_table(figures) if section in LOADS else figure_table(figures)
        print(f"{SECTIONS[section]}\n\n{table}\n\nWritten: {path}\n", flush=True)
    return 0
