"""How the coroutines that open, load and replay a node's state wait: on the event loop, or on a simulated clock.

They await nothing but a `Scheduler`, so the simulator runs the same functions without an event loop.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from time import perf_counter
from typing import Final, Protocol


class Scheduler(Protocol):
    """Time, and the two ways to wait."""

    def now(self) -> float:
        """Return the seconds of a monotonic clock."""

    async def sleep(self, seconds: float) -> None:
        """Let other work run for so long; with 0, for one turn."""

    async def in_thread[**Parameters, Result](
        self, work: Callable[Parameters, Result], /, *args: Parameters.args, **kwargs: Parameters.kwargs
    ) -> Result:
        """Call a function that blocks, while other work runs."""


class EventLoopScheduler:
    """The scheduler of a real node."""

    def now(self) -> float:
        """Return the seconds of a monotonic clock."""
        return perf_counter()

    async def sleep(self, seconds: float) -> None:
        """Let other work run for so long; with 0, for one turn."""
        await asyncio.sleep(seconds)

    async def in_thread[**Parameters, Result](
        self, work: Callable[Parameters, Result], /, *args: Parameters.args, **kwargs: Parameters.kwargs
    ) -> Result:
        """Call a function that blocks, while other work runs."""
        return await asyncio.to_thread(work, *args, **kwargs)


EVENT_LOOP: Final[Scheduler] = EventLoopScheduler()
