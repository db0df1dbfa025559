"""`redan simulate`: runs clusters with simulated time, disks, network and faults, and checks what clients observe.

Guarantees: each run prints one line to standard output, and several runs add a total. The first failed run ends the
    command with exit code 1, and prints its last events and the command that replays it to standard error.
Leaves to the caller: parsing the flags (kvservice.cli.program).
"""

from __future__ import annotations

import sys
from secrets import randbelow
from typing import Final

from kvservice.cli.exit_codes import EXIT_CLEAN, EXIT_FAILURE
from kvservice.simulation.conditions import Conditions
from kvservice.simulation.report import HOUR_SECONDS, Failure, Report, simulate, total_line

SEED_MAX: Final = 1_000_000_000
"""Upper bound of random seeds, which keeps them short enough to type."""


def simulate_command(seed: int | None, hours: float, runs: int, trace_lines: int, shards: int, read_mode: str) -> int:
    """Run consecutive seeds from ``seed``, each for ``hours`` simulated hours, and return the exit code."""
    first = randbelow(SEED_MAX) if seed is None else seed
    conditions = Conditions(shards=shards, read_mode=read_mode)
    reports: list[Report] = []
    for number in range(first, first + runs):
        report = simulate(number, hours * HOUR_SECONDS, conditions)
        reports.append(report)
        print(report.line(), flush=True)
        if report.failure is not None:
            _explain(report.seed, hours, conditions, report.failure, trace_lines)
            return EXIT_FAILURE
    if runs > 1:
        print(total_line(reports))
    return EXIT_CLEAN


def _explain(seed: int, hours: float, conditions: Conditions, failure: Failure, trace_lines: int) -> None:
    flags = f" --shards {conditions.shards}" if conditions.shards > 1 else ""
    flags += f" --read-mode {conditions.read_mode}" if conditions.read_mode else ""
    lines = [
        *failure.events[max(0, len(failure.events) - trace_lines) :],
        f"redan: seed {seed} failed after {failure.at_seconds:.3f} virtual seconds: {failure.reason}",
        *failure.detail.splitlines(),
        f"redan: replay it by: redan simulate --seed {seed} --hours {hours:g}{flags}",
    ]
    print("\n".join(lines), file=sys.stderr)
