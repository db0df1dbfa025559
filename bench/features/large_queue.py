"""BullMQ on three nodes that keep a million completed jobs, against three nodes that keep none, in turn.

Usage: python -m bench.features.large_queue. It needs `make bench-tools`.
"""

from __future__ import annotations

import argparse
import os
from contextlib import ExitStack
from operator import truediv
from statistics import median
from typing import Final

from bench.apps.drivers import Driver, driving
from bench.apps.loads import LOADS
from bench.lib.clusters import RedanCluster
from bench.lib.experiment import Table, print_and_save
from bench.lib.resp_client import RespClient, encode

SECONDS: Final = 2.0


def started(stack: ExitStack, completed: int) -> Driver:
    """Start a cluster whose queue lists so many completed jobs, and a BullMQ that keeps that many."""
    cluster = stack.enter_context(RedanCluster())
    cluster.start()
    port = cluster.resp_ports[cluster.leader() or 0]
    with RespClient(port) as client:
        client.run_many(
            completed, lambda number: encode(b"ZADD", b"bull:mail:completed", b"%d" % number, b"o%d" % number)
        )
    cluster.rest()
    os.environ["RETAINED_JOBS"] = str(max(1, completed))
    load = next(each for each in LOADS.values() if not each.steps)
    return stack.enter_context(driving(load, [port], waits_for_replica=False))


def main() -> None:
    """Print the rates and their ratio."""
    parser = argparse.ArgumentParser(prog="python -m bench.features.large_queue", description=__doc__)
    parser.add_argument("--completed", type=int, default=1_000_000)
    parser.add_argument("--rounds", type=int, default=7)
    options = parser.parse_args()
    with ExitStack() as stack:
        drivers = started(stack, 0), started(stack, options.completed)
        rounds = [[truediv(*each.run(SECONDS)) for each in drivers] for _ in range(options.rounds)]
    empty, large = (median(rates) for rates in zip(*rounds, strict=True))
    ratio = median(large / empty for empty, large in rounds)
    head = ["Empty queue, jobs/s", f"With {options.completed:,} completed jobs", "Ratio"]
    print_and_save("large_queue", Table("", head, [[empty, large, ratio]]))


if __name__ == "__main__":
    main()
