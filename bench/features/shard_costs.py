"""Processor time per request with 1, 2 and 4 shards of one node each, when every shard gets the same load.

All clusters run all the time and take turns, so that a busy phase of the machine affects them alike. In each round
one shard is first loaded alone, which shows what its load costs the others, and then all are loaded together. Last,
as many separate nodes without shards get that load, which shows what it costs to share this machine's cores and disk.
Clients connect to the shard that has their keys, as cluster clients do. In brackets is the ratio to one shard or node.
``python -m bench.features.shard_costs [--rounds N]``.

It does not show that N shards serve N times the requests: that needs a core for each shard and for its clients.
Leaves to the caller: a machine on which nothing else runs.
"""

from __future__ import annotations

import argparse
import json
import subprocess
from collections.abc import Callable, Sequence
from contextlib import ExitStack
from itertools import count
from operator import attrgetter
from statistics import mean, median
from typing import Final, NamedTuple

from bench.lib.clusters import RedanCluster
from bench.lib.experiment import Cell, Table, print_and_save
from bench.lib.load import KEYS, RUN_SECONDS_MAX, VALUE_BYTES
from bench.lib.servers import cpu_seconds
from bench.lib.shards import start_shards
from kvservice.keyspace.slots import slot_of

COUNTS: Final = (1, 2, 4)
LOADS: Final = (("SET", 16, 100_000), ("SET", 1, 20_000))
"""Command, pipeline depth, and requests for each shard. Each load has 50 clients."""
WARM_UP_DRAWS: Final = 5
MICROSECONDS: Final = 1_000_000


class Shard(NamedTuple):
    """The node of one shard."""

    pid: int
    port: int
    tag: str
    """A hash tag whose slot it owns."""


class Costs(NamedTuple):
    """Microseconds of processor time per request in one round."""

    alone: float
    others: float
    """On each shard that gets no load meanwhile."""
    together: float
    separate: float


def started(stack: ExitStack, how_many: int) -> list[Shard]:
    """Start shards of one node."""
    shards = start_shards(stack, how_many, nodes=1)
    listed = json.loads(shards[0].ctl("list", "--output", "json"))["shards"]
    return [
        Shard(shard.pids[0], shard.cluster_ports[0], _tag_in(row["slots"]))
        for shard, row in zip(shards, listed, strict=True)
    ]


def started_separately(stack: ExitStack) -> Shard:
    """Start a node without shards."""
    cluster = stack.enter_context(RedanCluster(1))
    cluster.start()
    return Shard(cluster.pids[0], cluster.resp_ports[0], "0")


def _tag_in(ranges: list[dict[str, int]]) -> str:
    tags = map(str, count())
    return next(tag for tag in tags if any(each["first"] <= slot_of(tag.encode()) <= each["last"] for each in ranges))


def spent(all_shards: Sequence[Shard], loaded: Sequence[Shard], name: str, depth: int, requests: int) -> list[float]:
    """Load some shards at once; return the microseconds of processor time that each shard has spent per request."""
    before = [cpu_seconds(shard.pid) for shard in all_shards]
    with ExitStack() as stack:
        clients = []
        for shard in loaded:
            line = ["redis-benchmark", "-q", "-p", str(shard.port), "-n", str(requests), "-P", str(depth)]
            line += ["-r", str(KEYS), name, f"{{{shard.tag}}}:__rand_int__", *["x" * VALUE_BYTES] * (name == "SET")]
            clients.append(
                stack.enter_context(subprocess.Popen(line, stdout=subprocess.DEVNULL, stderr=subprocess.PIPE))
            )
            stack.callback(clients[-1].kill)
        for client in clients:
            # It stops at the first error reply, such as MOVED.
            errors = client.communicate(timeout=RUN_SECONDS_MAX)[1]
            if client.returncode:
                raise RuntimeError(f"redis-benchmark failed: {errors.decode()}")
    used = [cpu_seconds(shard.pid) - seconds for shard, seconds in zip(all_shards, before, strict=True)]
    return [seconds * MICROSECONDS / requests for seconds in used]


def one_round(shards: Sequence[Shard], separate: Sequence[Shard], turn: int, load: tuple[str, int, int]) -> Costs:
    """Load one shard alone, then all shards, then as many nodes without shards."""
    costs = spent(shards, [shards[turn % len(shards)]], *load)
    alone = costs.pop(turn % len(shards))
    return Costs(alone, mean(costs or [0]), mean(spent(shards, shards, *load)), mean(spent(separate, separate, *load)))


def cells(found: Sequence[Costs], first: Sequence[Costs]) -> list[Cell]:
    """Return the medians of a cluster's rounds, each with the median of its ratios to the first cluster."""

    def with_ratio(figure: Callable[[Costs], float]) -> str:
        ratio = median(figure(own) / figure(other) for own, other in zip(found, first, strict=True))
        return f"{median(map(figure, found)):.2f} ({ratio:.2f})"

    alone, together, separate = (with_ratio(attrgetter(name)) for name in ("alone", "together", "separate"))
    return [alone, f"{median(costs.others for costs in found):.2f}", together, separate]


def measure(rounds: int, scale: float) -> Table:
    """Return a row for each load and number of shards."""
    rows: list[list[Cell]] = []
    with ExitStack() as stack:
        separate = [started_separately(stack) for _ in range(max(COUNTS))]
        clusters = [started(stack, shards) for shards in COUNTS]
        for nodes in (separate, *clusters):
            spent(nodes, nodes, "SET", 64, int(KEYS * WARM_UP_DRAWS * scale))
        for name, depth, requests in LOADS:
            load = name, depth, int(requests * scale)
            by_round = [
                [one_round(shards, separate[: len(shards)], turn, load) for shards in clusters]
                for turn in range(rounds)
            ]
            by_cluster = [*zip(*by_round, strict=True)]
            for shards, found in zip(COUNTS, by_cluster, strict=True):
                rows.append([f"{name}, pipeline {depth}", shards, *cells(found, by_cluster[0])])
    return Table("", ["Load", "Shards", "One loaded", "Each other shard", "All loaded", "Separate nodes"], rows)


def main() -> None:
    """Measure."""
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    parser.add_argument("--rounds", type=int, default=5, help="how often each cluster gets each load")
    parser.add_argument("--scale", type=float, default=1.0, help="factor for the number of requests")
    arguments = parser.parse_args()
    print_and_save("shard_costs", measure(arguments.rounds, arguments.scale))


if __name__ == "__main__":
    main()
