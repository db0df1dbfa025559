"""Measures a job on several servers in alternating rounds.

In a round, each side has a turn. Its cost is the processor time of its servers from the first request until they are
quiet again. Other work on the machine changes that far less than a rate.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final, NamedTuple

from bench.breadth.jobs import Case, Data
from bench.breadth.loads import Load, encoded, run_untimed
from bench.breadth.servers import CaseError, Servers

JOBS_MIN: Final = 50
JOBS_MAX: Final = 24_000
"""Per round. With more, the keys that a case adds to would grow by over a quarter."""
WARM_UPS_MAX: Final = 3
HEAVY_US: Final = 1000
"""A job that costs more needs only one warm-up."""
REPLY_TOLERANCE: Final = 0.05
"""By how much the sides' numbers of elements may differ, since concurrent jobs run in any order."""


class Cost(NamedTuple):
    """Of one job on one side in one round."""

    cpu_us: float
    latency_us: float
    elements: float
    nulls: float


class Meter:
    """Measures cases on servers that it keeps supplied with the right data."""

    def __init__(self, servers: Sequence[Servers], rounds: int, round_seconds: float) -> None:
        self._servers = servers
        self._rounds = rounds
        self._round_us = round_seconds * 1e6
        self._data: tuple[Data, ...] | None = None
        self._next_job = 0

    def supply(self, data: tuple[Data, ...]) -> None:
        """Replace the servers' keys, unless the last case had the same data."""
        if data != self._data:
            self._data = None
            commands = encoded([Data("FLUSHALL"), *data])
            for servers in self._servers:
                servers.send(commands)
            self._data, self._next_job = data, 0

    def forget_data(self) -> None:
        """Have the next case load its data anew, because a failure may have left it changed."""
        self._data = None

    def measure(self, case: Case, loads: Sequence[Load], jobs_max: int = JOBS_MAX) -> list[list[Cost]]:
        """Return the costs of each load in each round. The first load's replies are the reference for the others."""
        counts = {load: self._warm_up(case, load, jobs_max) for load in loads}
        costs: dict[Load, list[Cost]] = {load: [] for load in loads}
        for number in range(self._rounds):
            for load in reversed(loads) if number % 2 else loads:
                costs[load].append(self._turn(case, load, counts[load]))
        return [[_checked(case, *pair) for pair in zip(costs[load], costs[loads[0]], strict=True)] for load in loads]

    def _warm_up(self, case: Case, load: Load, jobs_max: int) -> int:
        """Return how many jobs take ``round_seconds`` of processor time."""
        count = JOBS_MIN
        for _ in range(WARM_UPS_MAX):
            cpu_us = self._turn(case, load, count).cpu_us
            wanted = max(JOBS_MIN, min(jobs_max, int(self._round_us / cpu_us)))
            if wanted <= 2 * count and (count > JOBS_MIN or cpu_us > HEAVY_US):
                break
            count = max(2 * JOBS_MIN, wanted // 2)
        return wanted

    def _turn(self, case: Case, load: Load, count: int) -> Cost:
        servers, first = load.servers, self._next_job
        self._next_job += count
        if case.before:
            run_untimed(servers, case.before, first, count)
        servers.wait_until_quiet()
        earlier = servers.cpu_us()
        replies = load.run(first, count)
        servers.wait_until_quiet()
        cpu_us = servers.cpu_us() - earlier
        if case.after:
            run_untimed(servers, case.after, first, count)
        return Cost(cpu_us / count, replies.median_ns / 1000, replies.elements / count, replies.nulls / count)


def _checked(case: Case, cost: Cost, reference: Cost) -> Cost:
    """Return a cost if it is that of replies like those of the reference. Only RESP loads count elements."""
    if not cost.elements or "HELLO" in case.job:  # its reply lists the server's modules
        return cost
    if case.is_paged:
        return cost._replace(cpu_us=cost.cpu_us * reference.elements / cost.elements)
    if abs(cost.elements - reference.elements) + abs(cost.nulls - reference.nulls) > REPLY_TOLERANCE * cost.elements:
        raise CaseError(f"the replies differ: {reference} and {cost}")
    return cost
