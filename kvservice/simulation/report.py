"""Runs one seed and reports the result: a summary line and, for a failure, everything needed to replay it.

Guarantees: a broken invariant or any other exception becomes a `Failure` with the run's last events. Speed is measured
in processor time, so other load on the machine does not affect it.
Leaves to the caller: printing and the exit code (cli/simulate).
"""

from __future__ import annotations

from time import process_time
from traceback import format_exception
from typing import Final, NamedTuple

from kvservice.dispatch.clients.defects import SessionFailedError
from kvservice.simulation.conditions import ANY, Conditions
from kvservice.simulation.environment import SECOND_US
from kvservice.simulation.faults import FAULTS
from kvservice.simulation.garbage import collecting_rarely
from kvservice.simulation.lasting_faults import NODE_FAULTS, SHARED_FAULTS
from kvservice.simulation.overload import OVERLOADS
from kvservice.simulation.rules import RuleBroken
from kvservice.simulation.sharded_world import SHARD_FAULTS, ShardedWorld
from kvservice.simulation.world import World

HOUR_SECONDS: Final = 3600


class Failure(NamedTuple):
    """Why a run failed. ``at_seconds`` is virtual time; ``detail`` is a traceback, or empty for a broken invariant."""

    at_seconds: float
    reason: str
    detail: str
    events: tuple[str, ...]


class Report(NamedTuple):
    """The statistics of a run. ``faults`` counts by type; ``acknowledged`` counts writes in checked histories."""

    seed: int
    nodes: int
    virtual_seconds: float
    processor_seconds: float
    faults: dict[str, int]
    acknowledged: int
    histories: int
    undecided: int
    convergences: int
    entries_applied: int
    states_compared: int
    local_reads: int
    """This and the next count the reads of clients at nodes with ``read_mode`` follower-lease."""
    fallback_reads: int
    recalls: int
    failure: Failure | None
    priorities: tuple[int, ...] = ()
    handovers: int = 0
    """Attempts to hand over to a voter of higher priority."""

    @property
    def speed(self) -> float:
        """Virtual seconds for each second of one processor core."""
        return self.virtual_seconds / max(self.processor_seconds, 1e-9)

    def line(self) -> str:
        """Return the report as one line."""
        faults = ", ".join(f"{kind} {count}" for kind, count in self.faults.items()) or "none"
        undecided = f" ({self.undecided} undecided)" if self.undecided else ""
        priorities = f"priorities {','.join(map(str, self.priorities))}; handovers {self.handovers}; "
        return (
            f"seed {self.seed}: {'ok' if self.failure is None else 'FAILED'}; "
            f"{self.virtual_seconds / HOUR_SECONDS:.2f} virtual hours of {_counted(self.nodes, 'node')}; "
            f"faults {sum(self.faults.values()):,}: {faults}; "
            f"acknowledged writes checked {self.acknowledged:,}; histories {self.histories:,}{undecided}; "
            f"states compared {self.states_compared:,}; converged {_counted(self.convergences, 'time')}; "
            f"{_reads_of([self])}{priorities if self.priorities else ''}"
            f"speed {self.speed:,.0f} x real time"
        )


def simulate(seed: int, virtual_seconds: float, conditions: Conditions = ANY) -> Report:
    """Run a seed for at least ``virtual_seconds``, up to the end of a cycle of phases."""
    started = process_time()
    world = World(seed, conditions) if conditions.shards == 1 else ShardedWorld(seed, conditions)
    failure: Failure | None = None
    try:
        with collecting_rarely():
            world.run(virtual_seconds)
    except Exception as raised:
        error = (raised.__cause__ or raised) if isinstance(raised, SessionFailedError) else raised
        if isinstance(error, RuleBroken):
            failure = _failure(world, str(error), "".join(format_exception(error.__cause__)) if error.__cause__ else "")
        else:
            failure = _failure(world, f"{type(error).__name__}: {error}", "".join(format_exception(error)))
    world.close()
    ledger = world.ledger
    return Report(
        seed=seed,
        nodes=len(world.founders),
        virtual_seconds=world.clock.now_us / SECOND_US,
        processor_seconds=process_time() - started,
        faults={
            kind: world.counts[kind]
            for kind in (*FAULTS, *SHARD_FAULTS, *SHARED_FAULTS, *NODE_FAULTS, *OVERLOADS)
            if world.counts[kind]
        },
        acknowledged=ledger.acknowledged,
        histories=ledger.judged,
        undecided=ledger.undecided,
        convergences=world.counts["convergences"],
        entries_applied=world.rules.entries_applied,
        states_compared=world.rules.states_compared,
        local_reads=world.counts["local reads"],
        fallback_reads=world.counts["fallback reads"],
        recalls=world.counts["recalls"],
        failure=failure,
        priorities=world.conditions.priorities,
        handovers=world.counts["handovers"],
    )


def _failure(world: World, reason: str, detail: str) -> Failure:
    return Failure(world.clock.now_us / SECOND_US, reason, detail, tuple(world.events()))


def _counted(count: int, what: str) -> str:
    return f"{count:,} {what}" if count == 1 else f"{count:,} {what}s"


def _reads_of(reports: list[Report]) -> str:
    """Return the part of a line about read leases; nothing if no node had that mode."""
    local = sum(report.local_reads for report in reports)
    reads = local + sum(report.fallback_reads for report in reports)
    recalls = sum(report.recalls for report in reports)
    return f"local reads {local / reads:.0%} of {reads:,}; recalls {recalls:,}; " if reads else ""


def total_line(reports: list[Report]) -> str:
    """Return the sums of several runs as one line."""
    virtual = sum(report.virtual_seconds for report in reports)
    processor = sum(report.processor_seconds for report in reports)
    failed = sum(report.failure is not None for report in reports)
    return (
        f"total: {_counted(len(reports), 'run')}, {failed} failed; {virtual / HOUR_SECONDS:.2f} virtual hours; "
        f"faults {sum(sum(report.faults.values()) for report in reports):,}; "
        f"acknowledged writes checked {sum(report.acknowledged for report in reports):,}; "
        f"histories {sum(report.histories for report in reports):,}; "
        f"{_reads_of(reports)}"
        f"speed {virtual / max(processor, 1e-9):,.0f} x real time"
    )
