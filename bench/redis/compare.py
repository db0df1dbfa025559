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

from bench.lib.comparison import Figures, figure_table
from bench.lib.load import KEYS
from bench.lib.report import REDIS_SERVER, write
from bench.lib.servers import allow_many_connections
from bench.redis.million import measure_starts
from bench.redis.tls import measure_tls

SECTIONS: Final = {"tls": "50 clients, TLS on both sides", "start": "Start"}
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
    if section == "tls":
        measure_tls(rounds, seconds, 2000 if quick else KEYS, figures, say)
    else:
        measure_starts(rounds, 20_000 if quick else 1_000_000, figures, say)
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
        print(f"{SECTIONS[section]}\n\n{figure_table(figures)}\n\nWritten: {path}\n", flush=True)
    return 0
