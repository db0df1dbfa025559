"""Runs one simulated process's coroutines on the virtual clock; implements `snapshots.scheduler.Scheduler`.

Guarantees: each step of a coroutine is one event of the process, so the process can be paused or killed at any await.
An exception from a step propagates out of that event.
Leaves to the caller: coroutines must await only this scheduler.
"""

from __future__ import annotations

from collections.abc import Callable, Coroutine, Generator
from functools import partial
from random import Random
from types import coroutine
from typing import Final

from kvservice.simulation.clock import VirtualClock

WORK_SECONDS: Final = (0.001, 0.001, 0.001, 0.025)
"""Virtual time stands still within an event, so each clock read adds one of these. The last ends a work slice."""
WAIT_SECONDS_MAX: Final = 0.01
"""The maximum random time added to every sleep, so that other events interleave with it."""


@coroutine
def _wait(seconds: float) -> Generator[float]:
    yield seconds


class SimulatedScheduler:
    """The scheduler of one process; ``later`` schedules a callback, which runs only if the process is still alive."""

    def __init__(self, clock: VirtualClock, random: Random, later: Callable[[float, Callable[[], None]], None]) -> None:
        self._clock = clock
        self._random = random
        self._later = later
        self._worked_seconds = 0.0
        self._running: list[Coroutine[object, None, None]] = []
        self._has_ended = False

    def now(self) -> float:
        """Return the seconds of a steady clock."""
        self._worked_seconds += self._random.choice(WORK_SECONDS)
        return self._clock.now_us / 1_000_000 + self._worked_seconds

    async def sleep(self, seconds: float) -> None:
        """Sleep in virtual time, plus a small random delay."""
        if self._has_ended:
            return
        try:
            await _wait(seconds + self._random.random() * WAIT_SECONDS_MAX)
        except GeneratorExit:
            # The coroutine is being closed, perhaps as garbage: it may clean up, but must not wait any more.
            self._has_ended = True
            raise

    async def in_thread[**Parameters, Result](
        self, work: Callable[Parameters, Result], /, *args: Parameters.args, **kwargs: Parameters.kwargs
    ) -> Result:
        """Stand in for a worker thread: yield to other events, then call the function."""
        await self.sleep(0)
        return work(*args, **kwargs)

    def start(self, work: Coroutine[object, None, None]) -> None:
        """Run a coroutine from now on."""
        self._running.append(work)
        self._step(work)

    def spawn(self, work: Coroutine[object, None, None]) -> None:
        """Start a coroutine in the next event-loop iteration."""
        self._running.append(work)
        self._later(0, partial(self._step, work))

    def _step(self, work: Coroutine[object, None, None]) -> None:
        try:
            seconds = work.send(None)
        except StopIteration:
            self._running.remove(work)
            return
        assert isinstance(seconds, float), f"{work!r} waits for {seconds!r}, and not through its scheduler"
        self._later(seconds, partial(self._step, work))

    def end(self) -> None:
        """Close the coroutines of a process that has ended."""
        self._has_ended = True
        while self._running:
            self._running.pop().close()
