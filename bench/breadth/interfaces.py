"""The parts that measure a server under the load of the Redis protocol, gRPC or HTTP."""

from __future__ import annotations

from collections.abc import Container, Iterator, Sequence
from typing import Final

from bench.breadth import calls
from bench.breadth import servers as start
from bench.breadth.commands import FAMILIES, LATENCY, MOST_COMMON
from bench.breadth.jobs import ELEMENTS, Case
from bench.breadth.loads import CLIENTS, PIPELINE_DEPTH, call_load, resp_load
from bench.breadth.meter import JOBS_MAX
from bench.breadth.run import Labels, Run
from bench.breadth.servers import Servers
from bench.lib.servers import Redan, Redis

UNPIPELINED: Final = f"{CLIENTS} clients"
PIPELINED: Final = f"pipelines of {PIPELINE_DEPTH}"
OVER_RESP: Final = "Redan over RESP"
SERVER_US: Final = "server µs"
LATENCY_JOBS_MAX: Final = 300
CONNECTIONS_MAX: Final = 500
"""Per round of a case that reconnects, so that closed connections do not use up the ports."""


def commands(run: Run) -> None:
    """Processor time of one node for each operation, with and without pipelining."""
    with start.single(Redis("always")) as theirs, start.single(Redan("always")) as ours:
        _compare_with_redis(run, "commands", ours, theirs, None)


def cluster(run: Run) -> None:
    """Processor time of three nodes together, beside Redis with two replicas for which nobody waits."""
    with start.three_of_redis() as theirs, start.three_of_redan() as ours:
        _compare_with_redis(run, "cluster", ours, theirs, MOST_COMMON)


def latency(run: Run) -> None:
    """Median time by the clock for one client, and the processor time of its operations."""
    with start.single(Redis("always")) as theirs, start.single(Redan("always")) as ours:
        meter = run.meter(theirs, ours)
        for family, case in _cases(run, LATENCY):
            with run.attempt(f"latency, {case.name}", meter) as stack:
                meter.supply(case.data)
                loads = [stack.enter_context(resp_load(side, case, clients=1)) for side in (theirs, ours)]
                other, redan = meter.measure(case, loads, LATENCY_JOBS_MAX)
                for unit, field in (("clock µs", "latency_us"), (SERVER_US, "cpu_us")):
                    figures = ([getattr(cost, field) for cost in side] for side in (redan, other))
                    run.add(Labels("latency", "1 client", family, case.name, case.use, unit, "Redis"), *figures)


def grpc(run: Run) -> None:
    """Processor time for each call, beside the same operation over RESP and in etcd."""
    with start.single(Redan("always")) as ours, start.etcd() as etcd:
        with call_load(etcd, calls.ETCD_DATA, clients=1) as load:
            for first in range(0, ELEMENTS, 100):
                load.run(first, 1)
        # etcd's first reads after this load cost several times as much as later ones, so compare Get with Range 1 too.
        _compare_calls(run, "grpc", calls.GRPC, ours, etcd)


def http(run: Run) -> None:
    """Processor time for each request of the HTTP API, beside the same operation over RESP."""
    with start.single(Redan("always")) as ours:
        _compare_calls(run, "http", calls.HTTP, ours, None)


def _cases(run: Run, names: Container[str] | None) -> Iterator[tuple[str, Case]]:
    for family, cases in FAMILIES.items():
        for case in cases:
            if run.wants(case.name, case.use) and (names is None or case.name in names):
                yield family, case


def _compare_with_redis(run: Run, part: str, ours: Servers, theirs: Servers, names: Container[str] | None) -> None:
    meter = run.meter(theirs, ours)
    for family, case in _cases(run, names):
        for depth in (1, PIPELINE_DEPTH) if case.can_be_pipelined else (1,):
            shape, use = (UNPIPELINED, case.use) if depth == 1 else (PIPELINED, case.use_in_pipelines)
            with run.attempt(f"{part}, {shape}, {case.name}", meter) as stack:
                meter.supply(case.data)
                loads = [stack.enter_context(resp_load(side, case, depth=depth)) for side in (theirs, ours)]
                costs = meter.measure(case, loads, CONNECTIONS_MAX if case.reconnects else JOBS_MAX)
                other, redan = ([cost.cpu_us for cost in side] for side in costs)
                run.add(Labels(part, shape, family, case.name, use, SERVER_US, "Redis"), redan, other)


def _compare_calls(run: Run, part: str, rows: Sequence[calls.Row], ours: Servers, etcd: Servers | None) -> None:
    meter = run.meter(ours)
    for row in (row for row in rows if run.wants(row.name, row.use)):
        with run.attempt(f"{part}, {row.name}", meter) as stack:
            meter.supply(row.over_resp.data)
            others = {}
            if row.over_resp.job:
                others[OVER_RESP] = stack.enter_context(resp_load(ours, row.over_resp))
            if etcd and row.in_etcd:
                others["etcd"] = stack.enter_context(call_load(etcd, row.in_etcd))
            if not others:
                others["Redan's Get"] = stack.enter_context(call_load(ours, calls.GRPC[0].calls))
            loads = [*others.values(), stack.enter_context(call_load(ours, row.calls))]
            *theirs, redan = ([cost.cpu_us for cost in side] for side in meter.measure(row.over_resp, loads))
            for against, other in zip(others, theirs, strict=True):
                run.add(Labels(part, UNPIPELINED, part, row.name, row.use, SERVER_US, against), redan, other)
