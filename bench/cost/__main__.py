"""Counts what one job costs real servers, and fails if that has grown. It needs Linux and a C compiler.

    python -m bench.cost                                     bytecodes, against bench/cost/baseline.json
    python -m bench.cost --store                             the same, and they become the baseline
    python -m bench.cost --nodes 1 --case limiter:1 --trace  every Python call of one job
    python -m bench.cost --instructions --checkout ../old --save old.json
    python -m bench.cost --instructions --against old.json --top 20
    python -m bench.cost --read-mode follower-lease --gap 1  three nodes that hold and renew read leases

Compare only runs with the same cases in the same order, the same version of Python and the same compiler.
"""

from __future__ import annotations

import argparse
import json
import shutil
import sys
from collections import Counter
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any, Final

from bench.cost.cases import Case, case_of, measure, usual_cases
from bench.cost.counters import Bytecodes, Counts, Instructions, Meter
from bench.cost.loads import BULLMQ_SCRIPTS, LOADS
from bench.cost.lockstep import HERE, Order, started
from bench.lib import read_leases
from bench.lib.report import ROOT

BASELINE: Final = HERE / "baseline.json"
PYTHON: Final = "{}.{}".format(*sys.version_info)
GROWTH_MAX: Final = 0.02
NODES: Final = (1, 3)

Rows = dict[str, dict[str, float]]
"""The counts for one job of all servers together, by row and unit."""


def parse(arguments: list[str] | None = None) -> argparse.Namespace:
    """Return the options, or exit with a message."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    add = parser.add_argument
    add("--checkout", type=Path, default=ROOT, help="a built checkout; by default this one")
    add("--redis", action="store_true", help="count the instructions of one Redis instead")
    add("--nodes", type=int, nargs="+", choices=NODES, default=NODES)
    add("--case", type=case_of, nargs="+", help=f"LOAD:CLIENTS, with :f for a follower; loads: {', '.join(LOADS)}")
    add("--instructions", action="store_true", help="count instructions and cache misses, with valgrind")
    add("--gap", type=int, default=0, metavar="MS", help="the time between waves, in which timers run and are counted")
    add("--top", type=int, default=0, metavar="N", help="list each server, with its N costliest modules and functions")
    add("--trace", action="store_true", help="list the Python calls of one wave")
    add("--save", type=Path, metavar="FILE")
    add("--against", type=Path, metavar="FILE", help=f"fail if a case costs over {GROWTH_MAX * 100:.0f} %% more")
    add("--store", action="store_true", help="replace the baseline")
    add("--read-mode", choices=[read_leases.FOLLOWER_LEASE], help="count three nodes that all hold read leases")
    options = parser.parse_args(arguments)
    if options.read_mode:
        if options.redis:
            parser.error("--read-mode is a setting of Redan")
        options.nodes = [3]
    if options.redis:
        options.instructions, options.nodes = True, [1]
    is_usual = not (options.case or options.instructions or options.gap or options.read_mode)
    if options.store and not (is_usual and tuple(options.nodes) == NODES):
        parser.error("--store takes no options that change what is counted")
    if 1 in options.nodes and any(case.is_at_follower for case in options.case or ()):
        parser.error("a case at a follower needs --nodes 3")
    if missing := missing_tools(options):
        parser.error(f"this needs {' and '.join(missing)}")
    options.against = options.against or (BASELINE if is_usual else None)
    options.save = BASELINE if options.store else options.save
    return options


def missing_tools(options: argparse.Namespace) -> list[str]:
    """Return what a run needs and is not installed."""
    needs_bullmq = any(case.load == "bullmq" for case in options.case or usual_cases(1))
    is_missing = {
        "a C compiler": not shutil.which("cc"),
        "valgrind (make debian-bench)": options.instructions and not shutil.which("valgrind"),
        "Node and BullMQ (make bench-tools)": needs_bullmq and not (shutil.which("node") and BULLMQ_SCRIPTS.exists()),
    }
    return [name for name in is_missing if is_missing[name]]


def grown(rows: Rows, before: Rows, unit: str) -> list[str]:
    """Return the rows that cost more than before, beyond the tolerance."""
    return [name for name in rows if name in before and rows[name][unit] > before[name][unit] * (1 + GROWTH_MAX)]


def _cells(totals: Mapping[str, float], before: Mapping[str, float]) -> Iterator[str]:
    for unit, value in totals.items():
        yield f"{value:12,.1f} {unit}" + (f" ({value / before[unit]:.3f})" if before.get(unit) else "")


def _per_job(counts: Counter[str], jobs: int) -> dict[str, float]:
    return {name: round(value / jobs, 2) for name, value in counts.items()}


def _print_details(role: str, counts: Counts, case: Case, waves: int, options: argparse.Namespace) -> None:
    jobs = waves * case.clients
    print(f"  {role:26}", *_cells(_per_job(counts.totals, jobs), {}))
    modules: Counter[str] = Counter()
    for name, value in counts.functions.items():
        modules[name.partition(":")[0]] += value
    for shares in (modules, counts.functions) if options.top else ():
        print("   ", ", ".join(f"{name} {value / jobs:.0f}" for name, value in shares.most_common(options.top)))
    for depth, name, bytecodes in counts.calls[-round(len(counts.calls) / waves) :] if options.trace else ():
        print(f"    {' ' * depth}{name} {bytecodes}")


def _count(meter: Meter, options: argparse.Namespace, before: Rows) -> Rows:
    """Count all cases, and print each as it is done."""
    rows: Rows = {}
    with_leases = options.read_mode is not None
    flags = read_leases.OPTIONS if with_leases else ()
    for nodes in options.nodes:
        with started(None if options.redis else options.checkout.resolve(), nodes, meter.prefix, flags) as servers:
            for loop in servers.loops:
                loop.order(Order.INSTRUMENT)
            for case in options.case or usual_cases(nodes):
                waves, counts = measure(servers, meter, case, options.gap, with_leases=with_leases)
                name = f"{case} on {nodes} node{'s' * (nodes > 1)}"
                rows[name] = _per_job(sum((each.totals for each in counts), Counter()), waves * case.clients)
                print(f"{name:28}", *_cells(rows[name], before.get(name, {})), flush=True)
                for number, each in enumerate(counts if options.top or options.trace else ()):
                    _print_details("follower" if number else "leader", each, case, waves, options)
    return rows


def main(arguments: list[str] | None = None) -> str | None:
    """Run the meter; return why it fails, if it does."""
    options = parse(arguments)
    meter: Meter = Instructions() if options.instructions else Bytecodes()
    stored: Any = json.loads(options.against.read_text()) if options.against else {"python": PYTHON, "rows": {}}
    before: Rows = stored["rows"] if stored["python"] == PYTHON else {}
    rows = _count(meter, options, before)
    if options.save:
        options.save.write_text(json.dumps({"python": PYTHON, "rows": rows}, indent=1) + "\n")
    if options.store or not options.against:
        return None
    if stored["python"] != PYTHON:
        return f"{options.against} was counted with Python {stored['python']}, and this is {PYTHON}"
    if missing := [name for name in rows if meter.unit not in before.get(name, {})]:
        return f"{options.against} has no {meter.unit} for {', '.join(missing)}"
    costlier = grown(rows, before, meter.unit)
    return f"costlier than in {options.against.name}: {', '.join(costlier)}" if costlier else None


if __name__ == "__main__":
    sys.exit(main())
