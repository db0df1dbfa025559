"""Runs real clusters with slow, hung, full and overloaded parts, and prints a row for each situation.

Exits with 1 if Redan misses an expectation or a situation cannot be set up. What etcd or an earlier release misses is
only noted. Several runs can go on side by side. The nodes' logs are left in build/degraded;
bench/README.md describes the method.
"""

from __future__ import annotations

import argparse
import math
import os
import shutil
import signal
import sys
import time
import traceback
from pathlib import Path
from typing import Final

from bench.lib import report
from bench.lib.baseline import COMMIT, built_baseline
from bench.lib.clusters import SIDES, ClusterSide
from bench.lib.experiment import Cell, Table, cell_text, print_and_save, progress
from bench.lib.read_leases import FOLLOWER_LEASE
from tests.degraded.clusters import MIB, DegradedEtcd, DegradedRedan
from tests.degraded.situations import Situation, situations
from tests.degraded.trial import Trial
from tests.harness.links import has_namespaces

HEAD: Final = ("Situation", "Side", "No service, s", "Elections", "Peak, MiB", "Lost", "Status (after)", "Outcome")
LOGS: Final = report.ROOT / "build" / "degraded"
OVERLOAD_S: Final = 600
KEYS: Final = 5_000_000
UPDATES_S: Final = 60
DEFAULTS: Final = situations(OVERLOAD_S, KEYS, UPDATES_S)


def measure(
    name: str, situation: Situation, side: ClusterSide, baseline: float = math.nan, read_mode: str | None = None
) -> Trial:
    options = [*situation.options, *(["--read-mode", read_mode] if read_mode else [])]
    cluster = DegradedRedan(options) if side == "redan" else DegradedEtcd()
    with cluster.started(situation.volume_bytes, LOGS / f"{name}-{side}"):
        trial = Trial(cluster, baseline)
        progress(f"{name}, {side}: A, B and C are the nodes {trial.nodes}")
        trial.run(situation.run, has_readers=bool(read_mode) and side == "redan")
    return trial


def measure_baseline(name: str, situation: Situation, checkout: Path, *, has_readers: bool) -> Trial:
    cluster = DegradedRedan(situation.options, checkout)
    with cluster.started(situation.volume_bytes, LOGS / f"{name}-{COMMIT}"):
        trial = Trial(cluster)
        progress(f"{name}, {COMMIT}: A, B and C are the nodes {trial.nodes}")
        trial.run(situation.run_baseline, counts_lost=False, has_readers=has_readers)
    return trial


def row_of(title: str, side: str, trial: Trial) -> list[Cell]:
    outcome = "; ".join([*trial.notes, *(f"**{failure}**" for failure in trial.failures)])
    figures = [round(trial.longest_pause_s(), 2), trial.elections, trial.peak_bytes // MIB, trial.lost]
    return [title, side, *figures, trial.status_text(), trial.by_role(outcome)]


def parse(arguments: list[str]) -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="python -m tests.degraded", description=__doc__)
    parser.add_argument("names", nargs="*", metavar="NAME", help=f"by default all: {', '.join(DEFAULTS)}")
    parser.add_argument("--skip", nargs="+", default=[], metavar="NAME", help="situations to leave out")
    parser.add_argument("--side", choices=SIDES, help="by default both")
    parser.add_argument("--overload-seconds", type=int, default=OVERLOAD_S, help="by default %(default)s")
    parser.add_argument("--keys", type=int, default=KEYS, help="for many-keys; by default %(default)s")
    parser.add_argument("--update-seconds", type=int, default=UPDATES_S, help="of documents; by default %(default)s")
    parser.add_argument("--baseline", type=Path, help=f"a built checkout of {COMMIT}; by default one is made in build/")
    parser.add_argument(
        "--read-mode",
        choices=("linearizable", FOLLOWER_LEASE),
        help=f"for this checkout; also adds a client that reads at each of its nodes, and of those of {COMMIT}",
    )
    options = parser.parse_args(arguments)
    if unknown := {*options.names, *options.skip} - DEFAULTS.keys():
        parser.error(f"no such situation: {', '.join(sorted(unknown))}")
    names = [name for name in options.names or DEFAULTS if name not in options.skip]
    options.runs = [(name, side) for name in names for side in DEFAULTS[name].sides if options.side in (None, side)]
    if not options.runs:
        parser.error("these options leave nothing to run")
    if not has_namespaces():
        parser.error("needs root, ip and iptables: run make test-degraded as root")
    if any(side == "etcd" for _, side in options.runs) and not shutil.which("etcd"):
        parser.error("needs etcd: run make test-degraded, or add --side redan")
    return options


def main(arguments: list[str]) -> int:
    options = parse(arguments)
    sized = situations(options.overload_seconds, options.keys, options.update_seconds)
    rows, failed = [], []
    for name, side in options.runs:
        began_s = time.monotonic()
        try:
            baseline = math.nan
            if sized[name].run_baseline:
                checkout = built_baseline(options.baseline)
                earlier = measure_baseline(name, sized[name], checkout, has_readers=bool(options.read_mode))
                rows.append(row_of(sized[name].title, COMMIT, earlier))
                baseline = earlier.figure
            trial = measure(name, sized[name], side, baseline, options.read_mode)
        except Exception:
            traceback.print_exc()
            failed.append(f"{name} ({side} was not measured)")
            continue
        rows.append(row := row_of(sized[name].title, side, trial))
        progress(f"  {' | '.join(map(cell_text, row[2:]))} | took {time.monotonic() - began_s:.0f} s")
        if side == "redan" and trial.failures:
            failed.append(name)
    print_and_save("degraded", Table("", HEAD, rows))
    if failed:
        print(f"\nFailed: {', '.join(failed)}. The logs are in {LOGS}.")
    return int(bool(failed))


def exit_in_order(number: int, _frame: object) -> None:
    """Unwind, so that no namespace or mount is left behind. A second signal would interrupt that."""
    signal.signal(number, signal.SIG_IGN)
    sys.exit(128 + number)


def prepare_process() -> None:
    """Set the signal handlers and the environment that ``measure`` needs."""
    signal.signal(signal.SIGTERM, exit_in_order)
    signal.signal(signal.SIGINT, exit_in_order)
    # The nodes' network has no way out, so neither they nor their clients could reach a proxy.
    os.environ.update(no_proxy="*", NO_PROXY="*")


if __name__ == "__main__":
    prepare_process()
    sys.exit(main(sys.argv[1:]))
