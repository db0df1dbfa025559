"""The share of the memory budget (node/memory_budget) for the buffers of all clients, on RESP, gRPC and HTTP.

It counts what only the client can free: partly received commands, open transactions, commands behind a blocked one or
behind unread replies, and messages that have not been sent yet. Replies have their own meter (node/reply_memory).

Guarantees: when ``hold`` returns, the total is within the budget. The client that is evicted is the one, among those
with large buffers, whose buffers have not shrunk for the longest time.
Leaves to the caller: the limit of a single client, and calling ``hold`` with 0 bytes when a client is done.
"""

from __future__ import annotations

from typing import Protocol

from kvservice.node.memory_budget import MemoryBudget
from kvservice.observability.logs import Event, Log

log = Log("gateway")


class Holder(Protocol):
    """A connection or a call that has buffers."""

    @property
    def address(self) -> str:
        """The client's address, for the log."""

    def evict(self) -> None:
        """Free the buffers, and send the client an error or close its connection."""


class ClientBuffers:
    """The buffer sizes of the clients of one node."""

    def __init__(self, budget: MemoryBudget) -> None:
        self._budget = budget
        self._held: dict[Holder, int] = {}
        """Ordered by when each buffer was first filled or last shrank, the oldest first."""
        self._pinned_bytes = 0
        self.held_bytes = 0
        self.evicted = 0

    def hold(self, holder: Holder, size_bytes: int) -> None:
        """Record the current size of a client's buffers. If they grew, this client or others may be evicted."""
        growth = size_bytes - self._held.get(holder, 0)
        if growth < 0:
            del self._held[holder]
        if size_bytes:
            self._held[holder] = size_bytes
        self.held_bytes += growth
        if growth > 0:
            self.make_room()

    @property
    def bytes_max(self) -> int:
        """The share."""
        budget = self._budget
        if budget.free_bytes < budget.evicting_free_bytes:
            return min(budget.all_clients_bytes_max, budget.buffer_bytes_max)
        return budget.all_clients_bytes_max

    def may_pin(self, size_bytes: int) -> bool:
        """Return whether there is room for bytes that cannot be evicted.

        They get one client's share. Those that are pinned already count twice, because the library has copied them.
        """
        return 2 * self._pinned_bytes + size_bytes <= self._budget.client_bytes_max

    def pin(self, size_bytes: int) -> None:
        """Count bytes that were handed to a library, and are freed only when the client reads them or disconnects."""
        self._pinned_bytes += size_bytes
        self.held_bytes += size_bytes
        self.make_room()

    def unpin(self, size_bytes: int) -> None:
        """Stop counting bytes that ``pin`` has counted."""
        self._pinned_bytes -= size_bytes
        self.held_bytes -= size_bytes

    def make_room(self) -> None:
        """Evict clients until the rest fit. Also call it regularly, because the room shrinks as the process grows."""
        if self.held_bytes > self._budget.buffer_bytes_max:
            self._budget.measure()
        bytes_max = self.bytes_max
        while self.held_bytes > bytes_max and self._held:
            holder = self._next_to_evict()
            size_bytes = self._held.pop(holder)
            self.held_bytes -= size_bytes
            log.warning(Event.BUFFERS_FULL, address=holder.address, bytes=size_bytes)
            self._budget.note_limited()
            self.evicted += 1
            holder.evict()

    def _next_to_evict(self) -> Holder:
        held = self._held
        largest = max(held, key=held.__getitem__)
        if held[largest] > self._budget.client_bytes_max:
            return largest
        # Not simply the largest: that may be a client which is in the middle of sending a long request.
        much_bytes = (self.held_bytes - self._pinned_bytes) // (2 * len(held))
        return next(holder for holder, size_bytes in held.items() if size_bytes >= much_bytes)
