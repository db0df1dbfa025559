"""How long Redan takes to start, for several checkouts in turn: ``python -m bench.start CHECKOUT...``.

Each checkout needs its own .venv. A node starts on an empty directory. A first round, which is not counted, writes the
.pyc files. The figures are medians of wall-clock times, with their range.
"""

from __future__ import annotations

import argparse
import os
import subprocess
from contextlib import suppress
from pathlib import Path
from statistics import median
from time import perf_counter, sleep
from typing import Final

from bench.lib.clusters import RedanCluster

MEASURES: Final = ("start to first write", "redan ctl get", "redan --help")
SECONDS_MAX: Final = 60.0
POLL_SECONDS: Final = 0.002


class Node(RedanCluster):
    """A single node of one checkout."""

    def __init__(self, checkout: Path) -> None:
        super().__init__(nodes=1)
        self._program = str(checkout.resolve() / ".venv" / "bin" / "redan")

    def command(self, number: int) -> list[str]:
        """Return the command line of the node."""
        words = super().command(number)
        return [self._program, *words[words.index("serve") :]]

    def time_first_write(self) -> float:
        """Start the node, and return the seconds until it has acknowledged a write."""
        started = perf_counter()
        self.start_node(0)
        while perf_counter() - started < SECONDS_MAX:
            with suppress(OSError, ValueError):
                self.write(0)
                return perf_counter() - started
            sleep(POLL_SECONDS)
        raise RuntimeError(f"{self._program} took no write:\n{(self.folder / 'log0').read_text()}")

    def time_command(self, *arguments: str) -> float:
        """Return the seconds that a command of the checkout takes."""
        started = perf_counter()
        subprocess.run([self._program, *arguments], stdout=subprocess.PIPE, check=True, timeout=SECONDS_MAX)
        return perf_counter() - started


def measure(checkout: Path) -> tuple[float, float, float]:
    """Return the seconds of each of ``MEASURES``."""
    with Node(checkout) as node:
        get = ("ctl", "get", "probe", "--endpoint", node.endpoints[0])
        return node.time_first_write(), node.time_command(*get), node.time_command("--help")


def main() -> None:
    """Print the times."""
    parser = argparse.ArgumentParser(prog="python -m bench.start", description=__doc__)
    parser.add_argument("checkouts", type=Path, nargs="+", metavar="CHECKOUT")
    parser.add_argument("--rounds", type=int, default=9)
    options = parser.parse_args()
    os.environ.pop("PYTHONDONTWRITEBYTECODE", None)
    os.environ.pop("PYTHONPATH", None)  # It could make every checkout run the same code.
    rounds: dict[Path, list[tuple[float, ...]]] = {checkout: [] for checkout in options.checkouts}
    for number in range(options.rounds + 1):
        for checkout in reversed(rounds) if number % 2 else rounds:
            rounds[checkout].append(measure(checkout))
    for at, title in enumerate(MEASURES):
        for checkout, found in rounds.items():
            seconds = [each[at] for each in found[1:]]
            print(f"{title:<21} {median(seconds):.3f} s ({min(seconds):.3f} to {max(seconds):.3f})  {checkout}")


if __name__ == "__main__":
    main()
