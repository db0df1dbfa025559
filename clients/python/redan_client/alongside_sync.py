"""What the client for programs without an event loop does in its own way: wait for something, and run alongside.

The client for asyncio has the same names in redan_client.alongside_aio.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import suppress
from threading import TIMEOUT_MAX, Event, Thread
from typing import Any


class Moment:
    """Something that happens once."""

    def __init__(self) -> None:
        self._event = Event()

    def comes(self) -> None:
        """Let it happen; harmless if it has."""
        self._event.set()

    def wait(self, seconds: float) -> bool:
        """Wait for it up to a timeout; return whether it has happened."""
        return self._event.wait(max(0.0, min(seconds, TIMEOUT_MAX)))


class Alongside:
    """A function that runs beside what the caller does."""

    def __init__(self, run: Callable[[], None]) -> None:
        # A program that ends does not wait for it.
        self._thread = Thread(target=run, name="redan-client", daemon=True)
        self._thread.start()

    def end(self) -> None:
        """Wait for its end, which has to be near."""
        self._thread.join()


def cancel(call: Any) -> None:
    """End a streaming call."""
    if hasattr(call, "cancel"):
        call.cancel()
        return
    # OpenTelemetry's interceptor returns a generator. While another thread waits in it, only that thread can close it.
    with suppress(ValueError):
        call.close()


def next_response(responses: Iterator[Any]) -> Any:
    """Return the next response of a stream, None at its end."""
    return next(responses, None)
