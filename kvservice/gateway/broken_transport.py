"""Stands in for a socket that has broken, while the commands that had arrived on it still run (gateway/connection)."""

from __future__ import annotations

import asyncio
from functools import partial


class BrokenTransport(asyncio.Transport):
    """Has no input, and discards all output."""

    def __init__(self, protocol: asyncio.Protocol, loop: asyncio.AbstractEventLoop) -> None:
        super().__init__()
        self._protocol = protocol
        self._loop = loop
        self._is_closing = False

    def write(self, data: bytes | bytearray | memoryview) -> None:
        """Discard output."""

    def get_write_buffer_size(self) -> int:
        """Return 0, because nothing is kept."""
        return 0

    def pause_reading(self) -> None:
        """Do nothing."""

    def resume_reading(self) -> None:
        """Do nothing."""

    def is_closing(self) -> bool:
        """Return whether ``close`` has been called."""
        return self._is_closing

    def close(self) -> None:
        """Tell the protocol, in the next turn, that the connection has ended."""
        if not self._is_closing:
            self._is_closing = True
            self._loop.call_soon(partial(self._protocol.connection_lost, None))

    abort = close
