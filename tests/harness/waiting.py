"""Waits for a condition in a thread. async_waiting.py does the same under asyncio."""

from __future__ import annotations

import os
import time
from collections.abc import Callable, Iterator
from contextlib import suppress
from typing import Final

TIMEOUT_FACTOR: Final = float(os.environ.get("TEST_TIMEOUT_FACTOR", "1"))
"""Lengthens the waits, for a slow machine."""
TIMEOUT_S: Final = 60.0 * TIMEOUT_FACTOR
"""Waits normally end within seconds, but can take this long on a busy machine."""
POLL_S_MIN: Final = 0.01
POLL_S_MAX: Final = 0.05

Description = str | Callable[[], str]
Progress = Callable[[], object]
"""Returns a counter of the awaited work. Its speed depends on the machine, so only a standstill is an error."""


def pauses(what: Description, timeout_s: float = TIMEOUT_S, progress: Progress = lambda: None) -> Iterator[float]:
    """Yield the pause after each attempt, and raise TimeoutError when ``progress`` has not changed for the timeout."""
    began = moved = time.monotonic()
    seen = progress()
    while (now := time.monotonic()) - moved < timeout_s:
        # Polling takes processor time from parallel tests, so the interval grows with the wait.
        yield min(POLL_S_MIN + (now - began) / 10, POLL_S_MAX)
        if (latest := progress()) != seen:
            seen = latest
            moved = time.monotonic()
    raise TimeoutError(f"still waiting after {timeout_s:.0f} s: {what() if callable(what) else what}")


def until[Result](
    condition: Callable[[], Result],
    what: Description = "a condition",
    *,
    ignoring: tuple[type[Exception], ...] = (),
    timeout_s: float = TIMEOUT_S,
    progress: Progress = lambda: None,
) -> Result:
    """Return the first true result of a condition. An error of a type in ``ignoring`` counts as a false result."""
    pause = pauses(what, timeout_s, progress)
    while True:
        with suppress(*ignoring):
            if result := condition():
                return result
        time.sleep(next(pause))
