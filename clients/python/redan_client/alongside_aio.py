"""What the client for asyncio does in its own way, and not by other words: wait for something, and run alongside.

The client that waits has the same names in redan_client.alongside_sync.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import suppress
from typing import Any


class Moment:
    """Something that happens once."""

    def __init__(self) -> None:
        self._event = asyncio.Event()

    def comes(self) -> None:
        """Let it happen; harmless if it has."""
        self._event.set()

    async def wait(self, seconds: float) -> bool:
        """Wait for it at most the given time; return whether it has happened."""
        with suppress(TimeoutError):
            async with asyncio.timeout(seconds):
                await self._event.wait()
        return self._event.is_set()


class Alongside:
    """A function that runs beside what the caller does."""

    def __init__(self, run: Callable[[], Awaitable[None]]) -> None:
        self._task = asyncio.ensure_future(run())

    async def end(self) -> None:
        """End it, wherever it is."""
        self._task.cancel()
        await asyncio.wait([self._task])


def cancel(call: Any) -> None:
    """End a streaming call."""
    call.cancel()


async def next_response(responses: AsyncIterator[Any]) -> Any:
    """Return the next response of a stream, None at its end, also if the stream was cancelled and not the caller."""
    try:
        return await anext(responses, None)
    except asyncio.CancelledError:
        task = asyncio.current_task()
        if task is None or task.cancelling():
            raise
        return None
