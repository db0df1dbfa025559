"""Runs the long part of a read in slices, while entries are applied and other clients are served.

Such a *job* reads nothing that can change: a view of an index, or immutable documents. So it needs no log entry in
order to pause (keyspace/pausing).

Guarantees: a job stops at its next pause when its client disconnects, and its ``finally`` blocks run. The pause
raises NoMemoryForReply if the node has no memory for the job.
Leaves to the caller: bounding how many jobs run together, and the order of a client's replies.
"""

from __future__ import annotations

from collections.abc import Callable, Generator
from time import perf_counter_ns
from typing import Final

from kvservice.dispatch.slicing.scheduler import SliceScheduler
from kvservice.errors import NoMemoryForReply
from kvservice.keyspace.pausing import Sliced
from kvservice.protocol.session import Session
from kvservice.state_machine.reply_budget import ReadGrowth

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
        self,
        session: Session,
        job: Callable[[], None],
        then: Callable[[], None],
        growth: ReadGrowth,
        must_wait: Callable[[], bool] = bool,
    ) -> Generator[float, None, int]:
        """Run a job as a part of a scheduler's task; return how many ns it has taken.

        ``then`` runs after it, and may pause too, but never fails for lack of memory. After a pause, both stay paused
        while ``must_wait`` returns True.
        """
        slices = Sliced(self._scheduler.is_over)
        may_refuse = True

        def work() -> None:
            nonlocal may_refuse
            job()
            may_refuse = False
            then()

        started_ns = perf_counter_ns()
        is_paused = slices.begin(work)
        spent_ns = perf_counter_ns() - started_ns
        while is_paused and not session.is_closed:
            self.pauses += 1
            self._paused.append(slices)
            yield SLICE_SECONDS
            while must_wait() and not session.is_closed:
                yield WAIT_SECONDS
            self._paused.remove(slices)
            started_ns = perf_counter_ns()
            is_refused = may_refuse and not growth.has_room()
            may_refuse &= not is_refused
            is_paused = slices.resume(NoMemoryForReply() if is_refused else None)
            spent_ns += perf_counter_ns() - started_ns
        slices.abandon()
        return spent_ns

    def abandon(self) -> None:
        """Abort all jobs. The machine must not be used again."""
        for slices in self._paused:
            slices.abandon()
