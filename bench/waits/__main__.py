"""How long another client's SET or GET waits beside a heavy job, on Redis and on Redan: ``python -m bench.waits``.

Every server syncs every write to a simulated disk. The job runs at the leader. On three nodes the other clients are at
the leader and at a follower, and the longest of their waits counts. Redis is always a single server.

Guarantees: the servers take turns in every round, and the one that goes first rotates. Figures are medians of the
rounds. A job that fails on a server in any round has no figures there, and makes the exit code 1.
Leaves to the caller: a machine that does nothing else.
"""

from __future__ import annotations

import argparse
import gc
import subprocess
import sys
from collections.abc import Mapping
from contextlib import ExitStack
from pathlib import Path
from typing import Final

from bench.apps.deployments import PEERS
from bench.lib.baseline import built_commit
from bench.lib.experiment import Cell, Table, print_and_save, progress
from bench.lib.report import median
from bench.lib.servers import allow_many_connections
from bench.waits.jobs import DEFAULT_JOBS, JOBS
from bench.waits.servers import Side, SlowCluster, SlowRedis, started
from bench.waits.trial import Figures, run_once

SYNC_MS_MAX: Final = 999
"""The simulated disk sleeps for less than a second."""


def parse(arguments: list[str]) -> argparse.Namespace:
    """Return the options; exits with 2 if they make no sense."""
    jobs = [f" {'*' if name in DEFAULT_JOBS else ' '} {name:18}{what}" for name, (what, _) in JOBS.items()]
    parser = argparse.ArgumentParser(
        prog="python -m bench.waits",
        description="Compare with Redis how long other clients wait beside a heavy job.",
        epilog="\n".join(["jobs; those with * run by default:", *jobs]),
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("--only", nargs="+", choices=JOBS, default=DEFAULT_JOBS, metavar="JOB", help="the jobs to run")
    parser.add_argument("--nodes", nargs="+", type=int, choices=(1, 3), default=[1, 3], help="default: both")
    parser.add_argument("--against", metavar="COMMIT", help="also measure this commit, which is built once")
    parser.add_argument("--rounds", type=int, default=3, help="default: 3")
    parser.add_argument("--sync-ms", type=float, default=1, help="the time of a sync; default: 1")
    parser.add_argument("--scale", type=float, default=1, help="multiplies the size of every job; default: 1")
    options = parser.parse_args(arguments)
    if options.rounds < 1 or options.scale <= 0 or not 0 <= options.sync_ms <= SYNC_MS_MAX:
        parser.error(f"--rounds and --scale must be positive, and --sync-ms between 0 and {SYNC_MS_MAX}")
    return options


def medians(name: str, sides: Mapping[str, Side], options: argparse.Namespace) -> list[Figures | None]:
    """Run the rounds of a job. Return the figures of each side, or None where it has failed."""
    _, job = JOBS[name]
    titles = list(sides)
    runs: dict[str, list[Figures]] = {title: [] for title in titles}
    for round_number in range(options.rounds):
        first = round_number % len(titles)
        for title in titles[first:] + titles[:first]:
            try:
                figures = run_once(job, sides[title].server(), options.scale)
            except (RuntimeError, OSError, subprocess.TimeoutExpired) as error:
                progress(f"{name} on {title} FAILED: {error}")
                continue
            runs[title].append(figures)
            progress(f"{name} on {title}: waited {figures.longest_wait_ms:.1f} ms, job {figures.job_ms:.0f} ms")
    return [
        Figures(*map(median, zip(*found, strict=True))) if len(found) == options.rounds else None
        for found in runs.values()
    ]


def measure(nodes: int, checkouts: Mapping[str, Path | None], options: argparse.Namespace) -> Table:
    """Run the jobs on Redis, and on so many nodes of each checkout."""
    title = f"{'One node' if nodes == 1 else 'Three nodes'}, syncs of {options.sync_ms:g} ms; in ms"
    progress(title)
    sync_us = round(options.sync_ms * 1000)
    rows: list[list[Cell]] = []
    with ExitStack() as stack:
        sides = {"Redis": stack.enter_context(started(SlowRedis(sync_us)))}
        for name, checkout in checkouts.items():
            sides[name] = stack.enter_context(started(SlowCluster(nodes, sync_us, checkout)))
        for name in options.only:
            figures = medians(name, sides, options)
            waits = [each.longest_wait_ms if each else None for each in figures]
            durations = [each.job_ms if each else None for each in figures]
            rows.append([name, *waits, *durations])
    head = ["Job", *[f"Longest wait: {side}" for side in sides], *[f"Job: {side}" for side in sides]]
    return Table(title, head, rows)


def main(arguments: list[str]) -> int:
    """Measure, and print a table for each number of nodes; return the exit code."""
    options = parse(arguments)
    if not PEERS["redis"].exists():
        print("Redis is needed: make bench-tools", file=sys.stderr)
        return 1
    allow_many_connections()
    # A collection in this process would count as time of a job.
    gc.disable()
    earlier = {options.against: built_commit(options.against)} if options.against else {}
    tables = [measure(nodes, {**earlier, "Redan": None}, options) for nodes in options.nodes]
    print_and_save("waits", *tables)
    return int(any(None in row for table in tables for row in table.rows))


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
