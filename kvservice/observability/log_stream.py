"""The stream that a node's log goes to: a write to it never waits.

Guarantees: whoever writes goes on at once, also when nobody reads the log, its disk is full or its reader has gone.
    A thread passes the text on, in its order. Lines that find no room, or that the system refuses, are dropped and
    counted, and the log says how many as soon as it flows again. The process ends even if the rest cannot be written.
Leaves to the caller: what native code writes to the descriptor itself (grpc/grpc_poller keeps gRPC's core quiet).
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

from kvservice.observability.logs import Event, Log, tell_left_out

WAITING_CHARACTERS_MAX: Final = 1024 * 1024
"""What the reader may be behind: some 5,000 lines, which is far more than a start logs."""
FINISH_SECONDS: Final = 1.0
"""What the reader has at the end of the process to take the rest."""
STANDARD_ERROR: Final = 2

log = Log("log")


class LogStream(io.TextIOBase):
    """Text for a file descriptor."""

    def __init__(self, descriptor: int) -> None:
        super().__init__()
        self.lines_dropped = 0
        """Lines that never came out."""
        self._descriptor = descriptor
        # It may be written to from a signal handler or a finalizer, which no lock of ours would survive.
        self._texts: SimpleQueue[str | threading.Event] = SimpleQueue()
        self._taken_characters = 0
        """Only writers change it, as only the thread changes the next: their difference is what waits."""
        self._passed_characters = 0
        threading.Thread(target=self._pass_on, name="log", daemon=True).start()

    def write(self, text: str) -> int:
        """Take text to be written, or drop it where too much waits."""
        waiting = self._taken_characters - self._passed_characters
        if waiting + len(text) > WAITING_CHARACTERS_MAX:
            self.lines_dropped += text.count("\n")
        else:
            self._taken_characters += len(text)
            self._texts.put(text)
        return len(text)

    def isatty(self) -> bool:
        """Tell whether somebody looks."""
        return os.isatty(self._descriptor)

    def finish(self, seconds: float = FINISH_SECONDS) -> bool:
        """Wait until what was taken before has been written, so long at most; tell whether it was."""
        passed = threading.Event()
        self._texts.put(passed)
        return passed.wait(seconds)

    def _pass_on(self) -> None:
        told = 0
        while True:
            text = self._texts.get()
            if isinstance(text, threading.Event):
                text.set()
                continue
            is_written = self._write_out(text.encode("utf-8", "backslashreplace"))
            self._passed_characters += len(text)
            if not is_written:
                self.lines_dropped += text.count("\n")
            elif self.lines_dropped > told and self._passed_characters == self._taken_characters:
                missing, told = self.lines_dropped - told, self.lines_dropped
                log.warning(Event.LOG_LINES_DROPPED, count=missing, reason="nobody read the log, or it was full")

    def _write_out(self, rest: bytes) -> bool:
        """Write to the descriptor, however long that takes; False if the system refuses."""
        while rest:
            try:
                rest = rest[os.write(self._descriptor, rest) :]
            except BlockingIOError:  # another process that has the same terminal or pipe wanted it so
                writable = select.poll()
                writable.register(self._descriptor, select.POLLOUT)
                writable.poll()
            except OSError:
                return False
        return True


def free_standard_error() -> None:
    """Let nothing in this process wait for the reader of its standard error: neither the log nor a traceback."""
    stream = LogStream(STANDARD_ERROR)
    sys.stderr = cast(TextIO, stream)
    atexit.register(stream.finish)
    atexit.register(tell_left_out)  # runs first
