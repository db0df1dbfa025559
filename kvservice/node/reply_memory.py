"""The one meter for the memory of reads and replies, on RESP, gRPC and HTTP and between nodes.

It decides by the resident memory. A reply often takes none, because it refers to stored values, or has been popped from
them. One that is made of many short elements takes a hundred times their stored size.

    free memory                  what happens
    at least the reserve         nothing
    less than the reserve        a long read waits or is refused, once reads and replies take more than is free
    less than two thirds of it   replies are dropped, once they take twice what is free: the process would otherwise die

A node that is always near its limit therefore still answers reads of a moderate size.

Guarantees: apart from the last row, a client loses its replies only if it has taken nothing for STALLED_TICKS, while
the buffers of all clients exceed their share or reads lack room.
Leaves to the caller: calling ``tick`` ten times a second, and ``hold`` with 0 bytes when a client is done.
"""

from dataclasses import dataclass
from typing import Final, Protocol

from kvservice.node.client_buffers import ClientBuffers, Holder
from kvservice.node.memory_budget import MemoryBudget
from kvservice.observability.logs import Event, Log

STALLED_TICKS: Final = 30
"""Ticks are counted instead of seconds, because a client cannot read while this node's event loop is blocked."""
MEASURED_EVERY_BYTES: Final = 1024 * 1024
"""Measuring takes about 15 us."""

log = Log("gateway")


class Receiver(Holder, Protocol):
    """A connection or a call for which replies are being made or sent."""

    @property
    def taken_bytes(self) -> int | None:
        """A number that changes while the client reads; None if it has nothing to read yet."""


@dataclass(slots=True)
class _Held:
    size_bytes: int
    taken_bytes: int | None = None
    stalled_ticks: int = 0


class ReplyMemory:
    """The replies of one node that are not sent yet."""

    def __init__(self, budget: MemoryBudget, buffers: ClientBuffers) -> None:
        self._budget = budget
        self._buffers = buffers
        self._held: dict[Receiver, _Held] = {}
        """Ordered by their last progress, the oldest first."""
        self._unmeasured_bytes = 0
        self.held_bytes = 0

    def hold(self, receiver: Receiver, size_bytes: int) -> None:
        """Record the current size of a client's replies. If the process is about to die, clients are evicted."""
        before = self._held.get(receiver)
        growth = size_bytes - (before.size_bytes if before else 0)
        if not growth:
            return
        self._held.pop(receiver, None)
        if size_bytes:
            self._held[receiver] = _Held(size_bytes)
        self.held_bytes += growth
        self._unmeasured_bytes += max(growth, 0)
        if self._unmeasured_bytes >= MEASURED_EVERY_BYTES:
            self._evict_to_survive()

    @property
    def share_bytes(self) -> int:
        """How much may be held for clients that do not read. Likewise for long replies that are being made."""
        return self._budget.all_clients_bytes_max

    @property
    def is_nearly_full(self) -> bool:
        """Whether a client that does not read should get no more replies, because that might soon get one evicted."""
        return self.held_bytes + self._buffers.held_bytes > self._buffers.bytes_max * 15 // 16

    @property
    def has_unsent(self) -> bool:
        """Whether memory will be freed soon, because a client either takes its replies or is evicted."""
        return any(receiver.taken_bytes is not None for receiver in self._held)

    def resident_bytes(self) -> int:
        """Return the resident memory of the process."""
        self._budget.measure()
        return self._budget.resident_bytes

    def has_room(self, taken_bytes: int = 0, more_bytes: int = 0) -> bool:
        """Return whether a read may go on. It has taken some memory that ``hold`` lacks, and is about to take more."""
        budget = self._budget
        free_bytes = budget.limit_bytes - self.resident_bytes()
        if free_bytes - more_bytes >= budget.reserve_bytes:
            return taken_bytes <= budget.limit_bytes
        # A limit that nothing enforces may be exceeded for ever.
        allowed_bytes = free_bytes - more_bytes if free_bytes > 0 else budget.reserve_bytes
        return self.held_bytes + taken_bytes + more_bytes <= allowed_bytes

    def would_die(self, taken_bytes: int = 0, more_bytes: int = 0) -> bool:
        """Return whether even the reply to a write has to be dropped. The arguments are those of ``has_room``."""
        budget = self._budget
        free_bytes = budget.limit_bytes - self.resident_bytes() - more_bytes
        if free_bytes >= budget.evicting_free_bytes:
            return taken_bytes > budget.limit_bytes
        return self.held_bytes + taken_bytes + more_bytes > max(2 * free_bytes, budget.buffer_bytes_max)

    def tick(self) -> None:
        """Evict the clients that have stopped reading, as far as their memory is needed."""
        if not self._held:
            return
        if self._exceeds_share() or not self.has_room():
            for receiver in self._note_progress():
                if receiver in self._held and (self._exceeds_share() or not self.has_room()):
                    self._evict(receiver)
        self._evict_to_survive()

    def _exceeds_share(self) -> bool:
        return self.held_bytes + self._buffers.held_bytes > self._buffers.bytes_max

    def _note_progress(self) -> list[Receiver]:
        """Count a tick for each client that has taken nothing since the last one; return those that are stalled."""
        for receiver, held in [*self._held.items()]:
            taken_bytes = receiver.taken_bytes
            if taken_bytes is not None and taken_bytes == held.taken_bytes:
                held.stalled_ticks += 1
            else:
                held.taken_bytes, held.stalled_ticks = taken_bytes, 0
                self._held[receiver] = self._held.pop(receiver)
        return [receiver for receiver, held in self._held.items() if held.stalled_ticks >= STALLED_TICKS]

    def _evict_to_survive(self) -> None:
        self._unmeasured_bytes = 0
        while self._held and self.would_die():
            # Not simply the first: evicting a client with short replies would gain nothing.
            much_bytes = self.held_bytes // (2 * len(self._held))
            self._evict(next(receiver for receiver, held in self._held.items() if held.size_bytes >= much_bytes))

    def _evict(self, receiver: Receiver) -> None:
        size_bytes = self._held.pop(receiver).size_bytes
        self.held_bytes -= size_bytes
        log.warning(Event.BUFFERS_FULL, address=receiver.address, bytes=size_bytes)
        self._budget.note_limited()
        self._buffers.evicted += 1
        receiver.evict()
