"""What nodes cost that nobody talks to: processor time, and how often their threads wake up.

One node alone, then three as a cluster, each left alone for some time after its start; read from /proc, so that the
measurement itself costs the nodes nothing. ``python -m bench.features.idle [SECONDS] [--threads]``.

Leaves to the caller: a machine on which nothing else runs.
"""

from __future__ import annotations

import argparse
import tempfile
from pathlib import Path
from time import monotonic, sleep
from typing import Final, NamedTuple

from bench.lib.experiment import Cell, Table, print_and_save, progress
from bench.lib.report import SCRATCH
from bench.lib.servers import cpu_seconds
from kvservice.cli.local_cluster import LocalCluster

SECONDS: Final = 10.0
SETTLING_SECONDS: Final = 15.0
"""After the start: the log prepares its next file, members greet each other, memory is measured."""
START_SECONDS_MAX: Final = 60.0
POLL_SECONDS: Final = 0.1


class Spent(NamedTuple):
    """What a process has used since its start."""

    cpu_seconds: float
    wakes: dict[str, int]
    """How often each thread has slept, by its number and name."""


def spent(pid: int) -> Spent:
    """Read what a process has used so far."""
    wakes = {}
    for task in Path(f"/proc/{pid}/task").iterdir():
        status = dict(line.split(":", 1) for line in (task / "status").read_text().splitlines())
        wakes[f"{task.name} {status['Name'].strip()}"] = int(status["voluntary_ctxt_switches"])
    return Spent(cpu_seconds(pid), wakes)


def wakes_of(pid: int) -> int:
    """Return how often the main thread of a process has slept, which runs the event loop."""
    return next(count for name, count in spent(pid).wakes.items() if name.startswith(f"{pid} "))


def measure(nodes: int, seconds: float, *, with_threads: bool) -> list[Cell]:
    """Start nodes and leave them alone; return the row of the one that has used the most."""
    SCRATCH.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory(dir=SCRATCH) as folder:
        cluster = LocalCluster(Path(folder), nodes)
        try:
            cluster.start([])
            deadline = monotonic() + START_SECONDS_MAX
            while not all(node.is_ready() for node in cluster.nodes):
                if monotonic() > deadline:
                    raise TimeoutError(f"{nodes} nodes are not ready after {START_SECONDS_MAX:.0f} s")
                sleep(POLL_SECONDS)
            sleep(SETTLING_SECONDS)
            before, began = [spent(node.pid) for node in cluster.nodes], monotonic()
            sleep(seconds)
            after, passed = [spent(node.pid) for node in cluster.nodes], monotonic() - began
        finally:
            cluster.stop()
    used: list[tuple[float, float]] = []
    for node, old, new in zip(cluster.nodes, before, after, strict=True):
        wakes = {name: (count - old.wakes.get(name, 0)) / passed for name, count in new.wakes.items()}
        used.append((100 * (new.cpu_seconds - old.cpu_seconds) / passed, sum(wakes.values())))
        if with_threads:
            progress("\n".join(f"{node.name}, {name}: {rate:.1f}" for name, rate in wakes.items() if rate))
    return [nodes, *max(used)]


def main() -> None:
    """Measure a node alone and a cluster of three."""
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    parser.add_argument("seconds", type=float, nargs="?", default=SECONDS, help="how long nodes are left alone")
    parser.add_argument("--threads", action="store_true", help="print the wake-ups of each thread")
    arguments = parser.parse_args()
    rows = [measure(nodes, arguments.seconds, with_threads=arguments.threads) for nodes in (1, 3)]
    print_and_save("idle", Table("", ["Nodes", "Busiest node, % of a core", "Its wake-ups/s"], rows))


if __name__ == "__main__":
    main()
