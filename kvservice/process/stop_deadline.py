"""Ends a process whose shutdown takes too long, as it does on a disk that hangs.

A single node writes its log on the event loop, so the loop itself may hang. Therefore threads watch for the signal and
keep the time.

Guarantees: ending the process is as safe as kill -9.
"""

from __future__ import annotations

import os
import signal
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from threading import Event as Flag
from threading import Thread
from time import sleep
from typing import Final

from kvservice.observability.logs import Event, Log

STOP_SIGNALS: Final = (signal.SIGTERM, signal.SIGINT)
LOG_SECONDS: Final = 0.2
"""For the thread that writes the last log line."""

log = Log("server")


class StopDeadline:
    """The time limit of one process's shutdown."""

    def __init__(self, seconds: Callable[[], float], exit_code: int) -> None:
        self._seconds = seconds
        self._exit_code = exit_code
        self._is_started = False
        self._cancelled = Flag()

    def start(self) -> None:
        """Start the time, unless it runs already. Any thread may call."""
        if not self._is_started:
            self._is_started = True
            Thread(target=self._wait, args=(self._seconds(),), name="stop-deadline", daemon=True).start()

    def cancel(self) -> None:
        """Report that the shutdown is complete."""
        self._cancelled.set()

    def _wait(self, seconds: float) -> None:
        if not self._cancelled.wait(seconds):
            log.error(Event.STOP_TIMED_OUT, seconds=seconds)
            sleep(LOG_SECONDS)
            os._exit(self._exit_code)

    @contextmanager
    def started_by_signals(self) -> Iterator[None]:
        """Start the time when a stop signal arrives. Enter on the main thread, while its event loop runs."""
        reading, writing = os.pipe()
        os.set_blocking(writing, False)
        of_loop = signal.set_wakeup_fd(writing)
        thread = Thread(target=self._pass_on, args=(reading, of_loop), name="signals", daemon=True)
        thread.start()
        try:
            yield
        finally:
            signal.set_wakeup_fd(of_loop)
            os.close(writing)
            thread.join()
            os.close(reading)

    def _pass_on(self, reading: int, of_loop: int) -> None:
        """Read signal numbers, and pass them on to the event loop: a process has only one wakeup descriptor."""
        while number := os.read(reading, 1):
            with suppress(OSError):
                os.write(of_loop, number)
            if number[0] in STOP_SIGNALS:
                self.start()
