"""One budget for the memory that all clients of a node take together, on RESP, gRPC and HTTP.

It counts unfinished commands, and replies and messages that have not been sent yet.

Guarantees: when ``hold`` returns, the sum is within the budget. Room is made by evicting a client that holds much
and has freed nothing for longest, so a client that reads what it gets is not refused because others do not.
Leaves to the caller: the limit of a single client, and holding 0 bytes in the end.
"""

from __future__ import annotations

from typing import Final, Protocol

from kvservice.observability.logs import Event, Log
from kvservice.settings.config import Config

CLIENTS_AT_THEIR_LIMIT: Final = 2
"""The budget has room for so many clients that each use up the larger of their two limits."""

log = Log("gateway")


class Holder(Protocol):
    """A connection or a call for which memory is held."""

    @property
    def address(self) -> str:
        """Where its client is, for the log."""

    def evict(self) -> None:
        """Free what is held, and give the client an error or close its connection."""


class ClientBuffers:
    """What the clients of one node hold."""

    def __init__(self, config: Config) -> None:
        self._config = config
        self._held: dict[Holder, int] = {}
        """In the order in which they began to hold something, or last freed some of it."""
        self._pinned_bytes = 0
        self.held_bytes = 0

    @property
    def bytes_max(self) -> int:
        """The budget."""
        return CLIENTS_AT_THEIR_LIMIT * max(self._config.query_buffer_bytes_max, self._config.output_buffer_bytes_max)

    def hold(self, holder: Holder, size_bytes: int) -> None:
        """Note how much is held for a client now. If that is more than before, it or others may be evicted."""
        growth = size_bytes - self._held.get(holder, 0)
        if growth < 0:
            del self._held[holder]
        if size_bytes:
            self._held[holder] = size_bytes
        self.held_bytes += growth
        if growth > 0:
            self._make_room()

    def may_pin(self, size_bytes: int) -> bool:
        """Tell whether there is room for bytes that cannot be evicted. They get half of the budget at most."""
        return self._pinned_bytes + size_bytes <= self.bytes_max // 2

    def pin(self, size_bytes: int) -> None:
        """Count bytes that a library has taken, and that only their client can free by reading or leaving."""
        self._pinned_bytes += size_bytes
        self.held_bytes += size_bytes
        self._make_room()

    def unpin(self, size_bytes: int) -> None:
        """Count such bytes no longer."""
        self._pinned_bytes -= size_bytes
        self.held_bytes -= size_bytes

    def _make_room(self) -> None:
        while self.held_bytes > self.bytes_max and self._held:
            holder = self._next_to_evict()
            size_bytes = self._held.pop(holder)
            self.held_bytes -= size_bytes
            log.warning(Event.BUFFERS_FULL, address=holder.address, bytes=size_bytes)
            holder.evict()

    def _next_to_evict(self) -> Holder:
        held = self._held
        largest = max(held, key=held.__getitem__)
        if held[largest] > self.bytes_max // CLIENTS_AT_THEIR_LIMIT:
            return largest
        # Not simply the largest: among many that are stuck, that may be one which has just asked and will read.
        much_bytes = (self.held_bytes - self._pinned_bytes) // (2 * len(held))
        return next(holder for holder, size_bytes in held.items() if size_bytes >= much_bytes)
