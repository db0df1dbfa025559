"""Measures how many planted bugs ordinary seeds find, without the conditions and seeds that are known to show them.

Every bug is tried with the same consecutive seeds, for one cycle of faults each. The next run always goes to the bug
that has had the least processor time. A failure counts only if the same seed passes without the bug.
"""

from __future__ import annotations

import argparse
import gc
import os
import signal
from collections.abc import Callable, Mapping
from contextlib import AbstractContextManager, suppress
from dataclasses import dataclass
from functools import cache
from multiprocessing import get_context
from queue import Empty, SimpleQueue
from secrets import randbelow
from time import monotonic
from typing import Final, NamedTuple

from kvservice.cli.simulate import SEED_MAX
from kvservice.simulation.conditions import Conditions
from kvservice.simulation.report import Failure, simulate

RUN_SECONDS_MAX: Final = 120
"""Of processor time, because a planted bug can cause an endless loop."""


class Bug(NamedTuple):
    plant: Callable[[], AbstractContextManager[object]]
    violation: str | tuple[str, ...]
    shards: int = 1

    def explains(self, failure: Failure) -> bool:
        """Any broken rule or assertion counts. Other exceptions may come from a patch that no longer fits the code."""
        is_exception = bool(failure.detail) or failure.reason.startswith("no internal error")
        return not is_exception or failure.reason.startswith(self.violation) or failure.reason.startswith("Assertion")


class Run(NamedTuple):
    name: str
    seed: int
    seconds: float
    reason: str
    """Why it failed, if the bug explains that."""
    reason_without_bug: str


@dataclass
class Progress:
    runs: int = 0
    seconds: float = 0.0
    is_running: bool = False
    found: Run | None = None


_bugs: dict[str, Bug] = {}
"""In a worker process."""


def _first_line(failure: Failure | None) -> str:
    return "" if failure is None else failure.reason.splitlines()[0][:100]


@cache
def _reason_without_bug(seed: int, shards: int) -> str:
    return _first_line(simulate(seed, 1.0, Conditions(shards=shards)).failure)


def _time_out(*_signal: object) -> None:
    raise TimeoutError


def _run(name: str, seed: int) -> Run:
    bug = _bugs[name]
    gc.collect()
    signal.signal(signal.SIGPROF, _time_out)
    signal.setitimer(signal.ITIMER_PROF, RUN_SECONDS_MAX)
    with bug.plant():
        report = simulate(seed, 1.0, Conditions(shards=bug.shards))
    signal.setitimer(signal.ITIMER_PROF, 0)
    reason = _first_line(report.failure) if report.failure and bug.explains(report.failure) else ""
    return Run(name, seed, report.processor_seconds, reason, reason and _reason_without_bug(seed, bug.shards))


def search(
    bugs: Mapping[str, Bug], seeds: range, seconds: float, processes: int
) -> tuple[dict[str, Progress], set[str]]:
    """Return the progress of each bug, and the failures that happened without a bug too."""
    progress = {name: Progress() for name in bugs}
    unplanted: set[str] = set()
    results: SimpleQueue[Run | BaseException] = SimpleQueue()
    deadline = monotonic() + seconds
    with get_context("fork").Pool(processes, _bugs.update, (bugs,)) as pool, suppress(Empty):
        while left := [name for name, each in progress.items() if not each.found and each.runs < len(seeds)]:
            idle = sorted((name for name in left if not progress[name].is_running), key=lambda n: progress[n].seconds)
            for name in idle[: processes - (len(left) - len(idle))]:
                progress[name].is_running = True
                pool.apply_async(_run, (name, seeds[progress[name].runs]), {}, results.put, results.put)
            run = results.get(timeout=max(0.0, deadline - monotonic()))
            if isinstance(run, BaseException):
                raise run
            each = progress[run.name]
            each.runs, each.seconds, each.is_running = each.runs + 1, each.seconds + run.seconds, False
            if run.reason_without_bug:
                unplanted.add(f"--seed {run.seed} --shards {bugs[run.name].shards}: {run.reason_without_bug}")
            elif run.reason:
                each.found = run
                print(f"{run.name:<60} seed {run.seed}, run {each.runs}: {run.reason}", flush=True)
    return progress, unplanted


def main(bugs: Mapping[str, Bug]) -> int:
    """Search as the command line says. Return 1 if too few bugs were found, or a seed fails without a bug."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("names", nargs="*", help="the bugs to search for; all by default")
    parser.add_argument("--seed", type=int, default=randbelow(SEED_MAX), help="the first seed; random by default")
    parser.add_argument("--minutes", type=float, default=60.0, help="the time limit (%(default)s)")
    parser.add_argument("--processes", type=int, default=os.cpu_count(), help="one for each core by default")
    parser.add_argument("--share", type=float, default=0.5, help="the share that must be found (%(default)s)")
    options = parser.parse_args()
    if unknown := set(options.names) - bugs.keys():
        parser.error(f"unknown bugs: {sorted(unknown)}")
    print(f"first seed {options.seed}", flush=True)
    chosen = {name: bugs[name] for name in options.names or bugs}
    seeds = range(options.seed, options.seed + SEED_MAX)
    progress, unplanted = search(chosen, seeds, 60 * options.minutes, options.processes)
    for name, each in progress.items():
        if not each.found:
            print(f"{name:<60} NOT FOUND in {each.runs} runs, {each.seconds:.0f} s")
    for failure in sorted(unplanted):
        print(f"FAILS WITHOUT A BUG: {failure}")
    found = {name for name, each in progress.items() if each.found}
    sharded = {name for name, bug in chosen.items() if bug.shards > 1}
    print(
        f"{len(found)} of {len(chosen)} planted bugs found in {sum(each.runs for each in progress.values())} runs,"
        f" among them {len(found & sharded)} of the {len(sharded)} that need shards"
    )
    return int(bool(unplanted) or len(found) < options.share * len(chosen))
