"""BullMQ on three nodes that keep a million completed jobs, against three nodes that keep none, in turn.

Usage: python -m bench.features.large_queue. It needs `make bench-tools`.
"""

from __future__ import annotations

import os
from contextlib import ExitStack
from statistics import median
from typing import Final

from bench.apps.drivers import Driver, driving
from bench.apps.loads import LOADS
from bench.lib.clusters import RedanCluster
from bench.lib.resp_client import RespClient, encode

COMPLETED: Final = 1_000_000
ROUNDS: Final = 7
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
    with ExitStack() as stack:
        drivers = started(stack, 0), started(stack, COMPLETED)
        rounds = [[jobs / seconds for jobs, seconds in (each.run(SECONDS) for each in drivers)] for _ in range(ROUNDS)]
    empty, large = (median(rates) for rates in zip(*rounds, strict=True))
    ratio = median(large / empty for empty, large in rounds)
    print(f"jobs a second: {empty:.0f} on an empty queue, {large:.0f} with {COMPLETED:,} completed; ratio {ratio:.2f}")


if __name__ == "__main__":
    main()
