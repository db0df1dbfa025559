"""Runs all long work of a node in slices, within one time budget per event-loop turn.

A task is a generator that does one short step between two ``yield``s. It yields a number of seconds to sleep, or None.
Tasks are queued by kind. The kinds take turns, and so do the tasks of one kind, so a thousand long replies delay a
half-applied entry no more than one does.

Guarantees: the slices of a turn together take the budget plus one step at most. Every turn makes at least one step, and
no task starves. An exception ends only the task that raised it, and then propagates to the event loop.
Leaves to the caller: keeping steps short, and ending the task of a client that has disconnected.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterator
from functools import partial
from time import perf_counter_ns
from typing import Final

BUDGET_NS: Final = 1_000_000
"""A write needs several turns on the leader and on a follower, and each of these turns may spend the budget."""
POLL_SECONDS: Final = 0.001
"""How long a task sleeps if it cannot run while an entry is half applied."""

Task = Iterator[float | None]


class SliceScheduler:
    """The queue of long work of one node."""

    def __init__(
        self,
        call_later: Callable[[float, Callable[[], None]], object],
        now_ns: Callable[[], int] = perf_counter_ns,
        is_turn_used_up: Callable[[], bool] = bool,
    ) -> None:
        # is_turn_used_up: returns whether ordinary commands have taken all time of this turn (slicing/turn_budget).
        self._is_turn_used_up = is_turn_used_up
        self.call_later = call_later
        self.budget_ns = BUDGET_NS
        """The simulator sets 0 or an endless budget, so that no run depends on a real clock."""
        self._now_ns = now_ns
        self._queues: dict[object, deque[Task]] = {}
        """The runnable tasks by kind; the first kind runs next. No queue is empty."""
        self._is_busy = False
        """Whether a turn is scheduled or running."""
        self._factor = 1
        self.until_ns = 0
        """When the budget of this turn is used up."""

    def is_over(self) -> bool:
        """Return whether the budget of this turn is used up."""
        return self._now_ns() >= self.until_ns

    def extend(self, factor: int) -> None:
        """Make this turn's budget so many times as long, for work that must keep up with writes."""
        if factor > self._factor:
            self.until_ns += (factor - self._factor) * self.budget_ns
            self._factor = factor

    def add(self, kind: object, task: Task, after_seconds: float | None = None) -> None:
        """Queue a task for a later turn. ``kind`` is any hashable object, usually the owner of the task."""
        if after_seconds:
            self.call_later(after_seconds, partial(self.add, kind, task))
            return
        self._queues.setdefault(kind, deque()).append(task)
        if not self._is_busy:
            self._is_busy = True
            self.call_later(0, self._turn)

    def start(self, kind: object, task: Task) -> None:
        """Run the first slice of a task now, so that work which turns out to be short ends without delay."""
        self.begin_first_slice()
        self._run_slice(kind, task)

    def begin_first_slice(self) -> None:
        """Give new work a full budget if no other work is queued, and otherwise what is left of the last one."""
        if not self._is_busy:
            self.until_ns = self._now_ns() + (0 if self._is_turn_used_up() else self.budget_ns)

    def _turn(self) -> None:
        self.until_ns = self._now_ns() + self.budget_ns
        self._factor = 1
        try:
            # The count is fixed first: tasks that keep adding tasks must not keep the turn from ending.
            for _ in range(sum(map(len, self._queues.values()))):
                kind = next(iter(self._queues))
                queue = self._queues.pop(kind)
                task = queue.popleft()
                if queue:
                    self._queues[kind] = queue
                self._run_slice(kind, task)
                if self.is_over():
                    break
        finally:
            self._is_busy = bool(self._queues)
            if self._is_busy:
                self.call_later(0, self._turn)

    def _run_slice(self, kind: object, task: Task) -> None:
        for sleep_seconds in task:
            if sleep_seconds or self.is_over():
                self.add(kind, task, sleep_seconds)
                return
