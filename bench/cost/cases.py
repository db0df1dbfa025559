"""A case is a load with a number of clients. This module counts one."""

from __future__ import annotations

import re
from contextlib import ExitStack
from typing import Final, NamedTuple

from bench.cost.counters import Counts, Meter
from bench.cost.loads import LOADS
from bench.cost.lockstep import NS_PER_MS, Servers
from bench.cost.read_leases import Readers

SECOND_MS: Final = 1000


class Case(NamedTuple):
    """Written as LOAD:CLIENTS, or as LOAD:CLIENTS:f if the clients are at a follower."""

    load: str
    clients: int
    is_at_follower: bool = False

    def __str__(self) -> str:
        return f"{self.load}:{self.clients}{':f' * self.is_at_follower}"


def case_of(text: str) -> Case:
    """Parse the name of a case."""
    found = re.fullmatch(r"(\w+):([1-9]\d{0,2})(:f)?", text)
    if not found or found[1] not in LOADS:
        raise ValueError(text)
    return Case(found[1], int(found[2]), bool(found[3]))


def usual_cases(nodes: int) -> list[Case]:
    """Return the cases that the baseline has."""
    at_follower = [Case(load, 1, is_at_follower=True) for load in ("set", "get", "limiter")] if nodes > 1 else []
    return [Case(load, clients) for load in LOADS for clients in (1, 50)] + at_follower


def measure(
    servers: Servers, meter: Meter, case: Case, gap_ms: int, *, with_leases: bool = False
) -> tuple[int, list[Counts]]:
    """Return the number of waves, in each of which every client has done one job, and the counts of each server."""
    warm_waves, waves = (24, 20) if case.clients == 1 else (2, 2) if case.load == "bullmq" else (10, 6)
    with ExitStack() as stack:
        readers = Readers(servers, stack) if with_leases else None
        if gap_ms:
            # One whole second, so that each periodic task is counted equally often in every run.
            waves = max(1, SECOND_MS // gap_ms)
            servers.sleep(SECOND_MS - servers.now_ns // NS_PER_MS % SECOND_MS)
        port = servers.ports[case.is_at_follower]
        clients = [stack.enter_context(servers.connect(port)) for _ in range(case.clients)]
        load = LOADS[case.load](servers, clients, f"{case.is_at_follower:d}{case.clients:03}")
        for _ in range(warm_waves):
            next(load)
        meter.start(servers)
        servers.gap_ms = gap_ms
        for _ in range(waves):
            if readers:
                readers.read_if_due()
            next(load)
        servers.gap_ms = 0
        counts = meter.stop(servers)
        if readers:
            readers.require_leases()
        return waves, counts
