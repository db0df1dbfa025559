"""Limits what the unanswered gRPC and HTTP requests hold once they are decoded, beyond their size on the wire.

A short SET has 19 bytes in a Pipeline batch, and takes 250 as a list of arguments. So a request is counted first
(grpc/field_counts), and waits undecoded while other requests fill the share.

Guarantees: the share is exceeded by at most one request, apart from those with few fields, which never wait. The others
go on in the order of their arrival. A refused request has not run.
Leaves to the caller: counting the bytes on the wire (grpc/request_memory), and giving back all that it takes.
"""

from __future__ import annotations

from asyncio import Event, Lock, timeout
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Final

from kvservice.errors import Overloaded
from kvservice.node.memory_budget import MemoryBudget
from kvservice.protocol.limits import MULTIBULK_LENGTH_MAX

FIELD_BYTES: Final = 100
"""A field's place in the decoded message, its Python object, and its part of the lists that make up a command."""
FEW_FIELDS_BYTES: Final = 256 * FIELD_BYTES
"""About what the fields of a short request can take, which is not counted at all."""
FIELDS_FLOOR: Final = MULTIBULK_LENGTH_MAX * 3 // 2 + 1024
"""Any node takes the longest command. In a MultiSet, two arguments are three fields."""
WAIT_SECONDS: Final = 10.0
"""The requests that fill the share may be blocked for ever, as by BLPOP."""


class DecodedMemory:
    """The decoded requests of one node."""

    def __init__(self, budget: MemoryBudget) -> None:
        self._budget = budget
        self.size_bytes = 0
        self._turn = Lock()
        self._freed = Event()

    @property
    def fields_max(self) -> int:
        """The most fields that one request may have."""
        return max(FIELDS_FLOOR, self._budget.request_bytes_max // FIELD_BYTES)

    @property
    def free_bytes(self) -> int:
        """What is left of the share; negative if it is exceeded."""
        return self._budget.request_bytes_max - self.size_bytes

    def must_wait(self, size_bytes: int) -> bool:
        """Return whether ``take`` would wait."""
        return size_bytes > FEW_FIELDS_BYTES and (self.free_bytes <= 0 or self._turn.locked())

    async def take(self, size_bytes: int) -> None:
        """Wait for room, and reserve memory for a request that is decoded next. Raise Overloaded."""
        if self.must_wait(size_bytes):
            self._budget.note_limited()
            try:
                async with timeout(WAIT_SECONDS), self._turn:
                    while self.free_bytes <= 0:
                        self._freed.clear()
                        await self._freed.wait()
            except TimeoutError:
                allowed = f"{self._budget.request_bytes_max} (query-buffer-bytes-max, process-memory-max)"
                text = f"the arguments of waiting requests take {self.size_bytes} bytes, the limit is {allowed}"
                raise Overloaded(text) from None
        self.size_bytes += size_bytes

    def give_back(self, size_bytes: int) -> None:
        """Release the memory reserved for a request."""
        self.size_bytes -= size_bytes
        self._freed.set()

    @asynccontextmanager
    async def taken(self, size_bytes: int) -> AsyncIterator[None]:
        """Like ``take``, for the duration of a block."""
        await self.take(size_bytes)
        try:
            yield
        finally:
            self.give_back(size_bytes)
