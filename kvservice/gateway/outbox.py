"""Coalesces writes: replies are flushed after a batch of commands or, as in Redis, once per event-loop iteration.

A write to a client on the same host wakes that client. Writing each reply immediately makes the client and this process
compete for the processors; writing later wakes the client once for many replies.

Guarantees: replies are flushed by the next event-loop iteration at the latest, in order for each connection.
Leaves to the caller: flushing at the end of a batch, writing large replies immediately, and flushing before a close.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Protocol


class Writer(Protocol):
    """A connection that holds encoded replies."""

    def flush(self) -> None:
        """Hand the buffered replies, if any, to the transport."""


class Outbox:
    """The connections that have replies to flush."""

    def __init__(self, call_soon: Callable[[Callable[[], None]], object]) -> None:
        self._call_soon = call_soon
        self._writers: list[Writer] = []

    def add(self, writer: Writer) -> None:
        """Schedule ``writer`` to be flushed, by the next event-loop iteration at the latest."""
        if not self._writers:
            self._call_soon(self.flush)
        self._writers.append(writer)

    def flush(self) -> None:
        """Flush all scheduled connections."""
        if not self._writers:
            return
        writers, self._writers = self._writers, []
        for writer in writers:
            try:
                writer.flush()
            except Exception as error:
                # Raise it from the event loop, so that it disturbs neither our caller nor the other connections.
                self._call_soon(partial(_raise, error))


def _raise(error: Exception) -> None:
    raise error
