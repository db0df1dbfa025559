"""gRPC writes with and without a request id, beside etcd's Put: ``python -m bench.cluster.request_ids``.

Both sides have three nodes and 50 clients at the leader, and take turns in each round. Redan's Go client has its
defaults, so it sends a request id and a deadline. A first load fills the table of request ids, as in a running cluster.
"""

from __future__ import annotations

import argparse
from typing import Final

from bench.lib.clusters import Cluster, Etcd, RedanCluster
from bench.lib.experiment import Table, print_and_save
from bench.lib.go_load import Target, build, run_grpc_load
from bench.lib.report import median
from kvservice.state_machine.tables.request_ids import REQUESTS_MAX

CLIENTS: Final = 50
LOADS: Final[dict[Target, str]] = {
    "etcd": "etcd's Put",
    "redan": "Set, stock stub",
    "redan-ids": "Set with a request id, stock stub",
    "redan-client": "Set, Redan's Go client",
    "redan-pipeline": "Pipeline, batches of 100",
}


def main() -> None:
    """Print the rates."""
    parser = argparse.ArgumentParser(prog="python -m bench.cluster.request_ids", description=__doc__)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--seconds", type=float, default=3.0)
    parser.add_argument("--filled", type=int, default=REQUESTS_MAX, help="request ids that the first load sends")
    options, program = parser.parse_args(), build()

    def rate(cluster: Cluster, target: Target) -> float:
        cluster.rest()
        leader = [cluster.endpoints[cluster.leader() or 0]]
        load = run_grpc_load(program, target, leader, clients=CLIENTS, seconds=options.seconds)
        if load.errors:
            raise RuntimeError(f"{load.errors} writes of {LOADS[target]} failed")
        return load.rate

    with Etcd() as etcd, RedanCluster() as redan:
        etcd.start()
        redan.start()
        written = 0.0
        while written < options.filled:
            written += rate(redan, "redan-ids") * options.seconds
        rates: dict[Target, list[float]] = {target: [] for target in LOADS}
        for number in range(options.rounds):
            for target in reversed(LOADS) if number % 2 else LOADS:
                rates[target].append(rate(etcd if target == "etcd" else redan, target))
    medians = {target: median(each) for target, each in rates.items()}
    rows = [(title, medians[target], medians[target] / medians["etcd"]) for target, title in LOADS.items()]
    print_and_save("request_ids", Table("", ["Load", "Writes/s", "Ratio to etcd"], rows))


if __name__ == "__main__":
    main()
