"""A non-blocking stream for the node's log.

Guarantees: a write returns at once, even if the reader is slow or gone, or the disk is full. A thread writes the text
out in order. Lines that do not fit the queue, or whose write fails, are dropped and counted, and the count is logged
once output flows again. The audit trail has room of its own in the queue, and its own count.
The process exits even if the rest cannot be written.
Leaves to the caller: native code that writes to the descriptor directly (grpc/core_variables keeps gRPC's core quiet).
"""

from __future__ import annotations

import atexit
import io
import os
import select
import sys
import threading
from queue import SimpleQueue
from typing import Final, TextIO, cast

from kvservice.observability.logs import is_writing_urgent, log_lost_lines, report_rate_limited

WAITING_CHARACTERS_MAX: Final = 1024 * 1024
"""The queue limit: about 5,000 lines, far more than a startup logs."""
URGENT_CHARACTERS: Final = 4 * 1024 * 1024
"""How much more may wait if it belongs to the audit trail."""
FINISH_SECONDS: Final = 1.0
"""How long the process waits at exit for the queue to be written."""
STANDARD_ERROR: Final = 2


class LogStream(io.TextIOBase):
    """A text stream that a background thread writes to a file descriptor."""

    def __init__(self, descriptor: int) -> None:
        super().__init__()
        self.lines_dropped = self._urgent_dropped = 0
        self._descriptor = descriptor
        # SimpleQueue is reentrant, which matters because a signal handler or a finalizer may log.
        self._texts: SimpleQueue[tuple[str, bool] | threading.Event] = SimpleQueue()
        self._taken_characters = 0
        """Only writers change this, and only the thread changes the next. The difference is the queued text."""
        self._passed_characters = 0
        threading.Thread(target=self._pass_on, name="log", daemon=True).start()

    def write(self, text: str) -> int:
        """Queue text, or drop it if the queue is full."""
        waiting = self._taken_characters - self._passed_characters
        is_urgent = is_writing_urgent()
        if waiting + len(text) > WAITING_CHARACTERS_MAX + is_urgent * URGENT_CHARACTERS:
            self._drop(text, is_urgent)
        else:
            self._taken_characters += len(text)
            self._texts.put((text, is_urgent))
        return len(text)

    def _drop(self, text: str, is_urgent: bool) -> None:
        self.lines_dropped += text.count("\n")
        self._urgent_dropped += is_urgent

    def isatty(self) -> bool:
        """Return whether the descriptor is a terminal."""
        return os.isatty(self._descriptor)

    def finish(self, seconds: float = FINISH_SECONDS) -> bool:
        """Wait up to ``seconds`` for the queued text to be written; return whether it was."""
        passed = threading.Event()
        self._texts.put(passed)
        return passed.wait(seconds)

    def _pass_on(self) -> None:
        reported = urgent_reported = 0
        while True:
            item = self._texts.get()
            if isinstance(item, threading.Event):
                item.set()
                continue
            text, is_urgent = item
            is_written = self._write_out(text.encode("utf-8", "backslashreplace"))
            self._passed_characters += len(text)
            waiting = self._taken_characters - self._passed_characters
            # A slow reader may never empty the queue, so lost audit events are reported as soon as there is room.
            is_due = not waiting or (self._urgent_dropped > urgent_reported and waiting < URGENT_CHARACTERS)
            if not is_written:
                self._drop(text, is_urgent)
            elif self.lines_dropped > reported and is_due:
                missing, reported = self.lines_dropped - reported, self.lines_dropped
                urgent, urgent_reported = self._urgent_dropped - urgent_reported, self._urgent_dropped
                log_lost_lines(missing, urgent, "nobody read the log, or it was full")

    def _write_out(self, rest: bytes) -> bool:
        """Write to the descriptor, however long that takes; False if the system refuses."""
        while rest:
            try:
                rest = rest[os.write(self._descriptor, rest) :]
            except BlockingIOError:  # another process made the shared terminal or pipe non-blocking
                writable = select.poll()
                writable.register(self._descriptor, select.POLLOUT)
                writable.poll()
            except OSError:
                return False
        return True


def unblock_standard_error() -> None:
    """Make standard error non-blocking for the whole process, including tracebacks."""
    stream = LogStream(STANDARD_ERROR)
    sys.stderr = cast(TextIO, stream)
    atexit.register(stream.finish)
    atexit.register(report_rate_limited)  # runs first
