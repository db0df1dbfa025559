"""Runs the long part of a read in slices, while entries are applied and other clients are served.

Such a *job* reads nothing that can change: a view of an index, or immutable documents. So it needs no log entry in
order to pause (keyspace/pausing).

Guarantees: a job stops at its next pause when its client disconnects, and its ``finally`` blocks run.
Leaves to the caller: bounding how many jobs run together, and the order of a client's replies.
"""

from __future__ import annotations

from collections.abc import Callable, Generator
from time import perf_counter_ns
from typing import Final

from kvservice.dispatch.slicing.scheduler import SliceScheduler
from kvservice.keyspace.pausing import Sliced
from kvservice.protocol.session import Session

SLICE_SECONDS: Final = 0.0
"""In the simulator a slice takes no time, so no write would overtake a job. There it sleeps so long after each."""
WAIT_SECONDS: Final = 0.02


class Jobs:
    """The unfinished jobs of one node."""

    def __init__(self, scheduler: SliceScheduler) -> None:
        self._scheduler = scheduler
        self._paused: list[Sliced] = []
        self.pauses = 0
        """How often any job has paused."""

    def run(
        self, session: Session, job: Callable[[], None], must_wait: Callable[[], bool] = bool
    ) -> Generator[float, None, int]:
        """Run a job as a part of a scheduler's task; return how many ns it has taken.

        After a pause, it stays paused while ``must_wait`` returns True.
        """
        slices = Sliced(self._scheduler.is_over)
        started_ns = perf_counter_ns()
        is_paused = slices.begin(job)
        spent_ns = perf_counter_ns() - started_ns
        while is_paused and not session.is_closed:
            self.pauses += 1
            self._paused.append(slices)
            yield SLICE_SECONDS
            while must_wait() and not session.is_closed:
                yield WAIT_SECONDS
            self._paused.remove(slices)
            started_ns = perf_counter_ns()
            is_paused = slices.resume()
            spent_ns += perf_counter_ns() - started_ns
        slices.abandon()
        return spent_ns

    def abandon(self) -> None:
        """Abort all jobs. The machine must not be used again."""
        for slices in self._paused:
            slices.abandon()
