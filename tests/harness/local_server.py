"""A whole node in this process, on the real disk, with disk errors that a test can inject.

Guarantees: ``connect`` waits until the node is ready; every wait has a timeout.
Leaves to the caller: ending the node with ``stopped`` or ``ended``.
"""

from __future__ import annotations

import asyncio
import signal
from collections.abc import Sequence
from errno import EIO
from pathlib import Path
from typing import Final

from kvservice.process.server import Server
from kvservice.settings.config import Config
from kvservice.settings.values import HostPort
from persistence.disk import RealDisk
from persistence.errors import DiskFailed
from tests.harness.async_waiting import until
from tests.harness.waiting import TIMEOUT_S

WAIT_SECONDS: Final = TIMEOUT_S


class FailingDisk(RealDisk):
    """The real disk; once ``is_failing`` is set, every file sync and every durable write fails.

    With ``is_failing_frames``, only durable writes fail, which is how the write-ahead log writes its frames.
    """

    def __init__(self) -> None:
        super().__init__()
        self.is_failing = self.is_failing_frames = False
        self.failures = 0

    def _check(self, call: str) -> None:
        if self.is_failing or (self.is_failing_frames and call == "frame"):
            self.failures += 1
            raise DiskFailed(call, "a test's disk", EIO)

    def pwritev_durable(self, handle: int, buffers: Sequence[bytes], offset: int) -> None:
        self._check("frame")
        super().pwritev_durable(handle, buffers, offset)

    def fdatasync(self, handle: int) -> None:
        self._check("fdatasync")
        super().fdatasync(handle)

    def fsync(self, handle: int) -> None:
        self._check("fsync")
        super().fsync(handle)


class LocalServer:
    """A whole node in this process on a disk that a test can break."""

    def __init__(self, folder: Path, **settings: object) -> None:
        self._signals = {number: signal.getsignal(number) for number in (signal.SIGTERM, signal.SIGINT)}
        here = HostPort("127.0.0.1", 0)
        self.config = Config.model_validate(
            {
                "data_dir": folder,
                "resp_addr": here,
                "grpc_addr": here,
                "peer_addr": here,
                "admin_addr": here,
                **settings,
            }
        )
        self.disk = FailingDisk()
        self.server = Server(self.config)
        self.server.disk = self.disk
        self._task: asyncio.Task[int] = asyncio.create_task(self.server.serve())

    async def connect(self) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
        """Wait until the node is ready and connect."""
        await until(lambda: self.server.is_started or self._task.done())
        return await asyncio.open_connection("127.0.0.1", self.server.listener.port)

    async def ended(self) -> int:
        """Wait until the node exits by itself, restore the signal handlers, and return the exit code."""
        try:
            return await asyncio.wait_for(self._task, WAIT_SECONDS)
        finally:
            for number, handler in self._signals.items():
                signal.signal(number, handler)

    async def stopped(self) -> int:
        """Request a graceful shutdown and return the exit code."""
        self.server.replica.this_node.shutdown()
        return await self.ended()
