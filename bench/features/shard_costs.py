"""Processor time per request with 1, 2 and 4 shards of one node each, when every shard gets the same load.

All clusters run all the time and take turns, so that a busy phase of the machine affects them alike. In each round
one shard is first loaded alone, which shows what its load costs the others, and then all are loaded together. Clients
connect to the shard that has their keys, as cluster clients do. ``python -m bench.features.shard_costs [--rounds N]``.

It does not show that N shards serve N times the requests: that needs a core for each shard and for its clients.
Leaves to the caller: a machine on which nothing else runs.
"""

from __future__ import annotations

import argparse
import json
import subprocess
import sys
from collections import defaultdict
from collections.abc import Sequence
from contextlib import ExitStack
from itertools import count
from statistics import median
from typing import Final, NamedTuple

from bench.lib.clusters import RedanCluster
from bench.lib.load import KEYS, RUN_SECONDS_MAX, VALUE_BYTES
from bench.lib.report import ROOT
from bench.lib.servers import cpu_seconds, free_port
from kvservice.keyspace.slots import slot_of

COUNTS: Final = (1, 2, 4)
LOADS: Final = (("SET", 16, 100_000), ("GET", 16, 100_000), ("SET", 1, 20_000))
"""Command, pipeline depth, and requests for each shard. Each load has 50 clients."""
WARM_UP_DRAWS: Final = 5
MICROSECONDS: Final = 1_000_000


class Shard(NamedTuple):
    """The node of one shard."""

    pid: int
    port: int
    tag: str
    """A hash tag whose slot it owns."""


def ctl(home: RedanCluster, *words: str) -> str:
    """Run `redan ctl shard`; return its output."""
    command = [sys.executable, "-m", "kvservice", "ctl", "shard", *words, "--endpoint", home.endpoints[0]]
    return subprocess.run(
        command, cwd=ROOT, stdout=subprocess.PIPE, text=True, check=True, timeout=RUN_SECONDS_MAX
    ).stdout


def started(stack: ExitStack, shards: int, *, is_prepared: bool = True) -> list[Shard]:
    """Start a cluster whose shards have equally many slots."""
    ports = [free_port() for _ in range(shards)]
    home = stack.enter_context(RedanCluster(1, ["--cluster-addr", f"127.0.0.1:{ports[0]}"]))
    home.start()
    if not is_prepared:
        return [Shard(home.pids[0], home.resp_ports[0], "0")]
    ctl(home, "prepare")
    clusters = [home]
    for number in range(1, shards):
        options = ["--shard", str(number), "--home", f"127.0.0.1:{home.peer_ports[0]}"]
        clusters.append(
            stack.enter_context(RedanCluster(1, [*options, "--cluster-addr", f"127.0.0.1:{ports[number]}"]))
        )
        clusters[-1].start_node(0)
    ctl(home, "rebalance", "--shards", str(shards))
    listed = json.loads(ctl(home, "list", "--output", "json"))["shards"]
    return [
        Shard(cluster.pids[0], port, _tag_in(shard["slots"]))
        for cluster, port, shard in zip(clusters, ports, listed, strict=True)
    ]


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


def measure(rounds: int, scale: float = 1.0, counts: Sequence[int] = COUNTS) -> None:
    """Print the medians of each load and cluster."""
    with ExitStack() as stack:
        clusters = {"not prepared": started(stack, 1, is_prepared=False)}
        clusters |= {f"{shards} shard{'s' * (shards > 1)}": started(stack, shards) for shards in counts}
        for shards in clusters.values():
            spent(shards, shards, "SET", 64, int(KEYS * WARM_UP_DRAWS * scale))
        print("| load | cluster | µs, loaded alone | µs on each other shard | µs, all loaded |\n|---|---|---|---|---|")
        for name, depth, requests in LOADS:
            load = name, depth, int(requests * scale)
            found: dict[tuple[str, str], list[float]] = defaultdict(list)
            for turn in range(rounds):
                for label, shards in clusters.items():
                    costs = spent(shards, [shards[turn % len(shards)]], *load)
                    found[label, "alone"].append(costs.pop(turn % len(shards)))
                    found[label, "others"] += costs
                    found[label, "together"] += spent(shards, shards, *load)
            for label in clusters:
                cells = [
                    f"{median(it):.2f}" if (it := found[label, key]) else "" for key in ("alone", "others", "together")
                ]
                print(f"| {name}, pipeline {depth} | {label} | {' | '.join(cells)} |", flush=True)


def main() -> None:
    """Measure."""
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    parser.add_argument("--rounds", type=int, default=8, help="how often each cluster gets each load")
    parser.add_argument("--scale", type=float, default=1.0, help="factor for the number of requests")
    arguments = parser.parse_args()
    measure(arguments.rounds, arguments.scale)


if __name__ == "__main__":
    main()
