"""Decides when a node stops reading from its clients, on all protocols, so that their requests fit its memory budget.

Two things are bounded:

    queued requests   have arrived and are not answered. While they fill their share, readers wait in the order of
                      arrival. Each read adds to an estimate, and they are counted only when that reaches the share.
    long requests     are still arriving. Each reserves its announced size first, or many would arrive by half and none
                      could finish. The oldest may always go on, so a request can be larger than the share.
                      Those of medium size have some room of their own, because a few slow uploads can fill the share.

Guarantees: no reader waits for an idle client. Queued requests are only those that the node finishes by itself, at the
latest after a CLIENT PAUSE, and a client that stops sending loses its reservation. What idle and blocked clients hold
is bounded by node/client_buffers.
Leaves to the caller: reading short requests without asking, so that probes and deletes get through.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import Final, Protocol

from kvservice.dispatch.status import ReplicaStatus, Timers
from kvservice.node.client_buffers import ClientBuffers
from kvservice.node.memory_budget import MemoryBudget

SHORT_REQUEST_BYTES: Final = 1024
"""The limit on clients bounds the memory of requests up to this size."""
LONG_REQUEST_BYTES: Final = 32 * 1024
"""A longer request needs a reservation."""
MEDIUM_REQUEST_BYTES: Final = 1024 * 1024
"""Requests up to this size can always use the budget's ``medium_bytes_max``, whatever longer ones have reserved."""
POLL_SECONDS: Final = 0.005
"""Not everything that ends a request is reported here."""
STALL_POLLS: Final = 50
"""A reservation ends if less than LONG_REQUEST_BYTES arrive during this many polls: about 1 Mbit/s.

Polls are counted instead of seconds because nothing arrives while the event loop is blocked.
"""


class Reader(Protocol):
    """A connection or a call whose input can wait."""

    def read_on(self) -> None:
        """Go on after a wait. Must not raise."""


@dataclass(slots=True)
class _Reservation:
    size_bytes: int = 0
    wanted_bytes: int = 0
    """The size that the reader waits for; 0 if it does not wait."""
    received_bytes: int = 0
    stalled_polls: int = 0


class Backpressure:
    """The input of one node."""

    def __init__(
        self,
        budget: MemoryBudget,
        buffers: ClientBuffers,
        status: ReplicaStatus,
        timers: Timers,
        count_log_bytes: Callable[[], int],
    ) -> None:
        # count_log_bytes: the writes that wait for a commit, also those of other nodes and of clients that have gone.
        self._budget = budget
        self._buffers = buffers
        self._status = status
        self._timers = timers
        self.count_log_bytes = count_log_bytes
        self.is_full = False
        """Whether readers have to ``wait``."""
        self._queued_bytes = 0
        """The last count, and all that was read since."""
        self._counters: dict[Callable[[], int], None] = {}
        self._waiting: dict[Reader, None] = {}
        self._reservations: dict[Reader, _Reservation] = {}
        """The oldest first."""
        self._reserved_bytes = self._medium_bytes = 0
        """The size of all reservations, and of those up to MEDIUM_REQUEST_BYTES."""
        self._is_poll_due = self._is_wake_due = False

    @property
    def read_ahead_bytes(self) -> int:
        """How much may be read from sockets before it can be parsed. Hot path."""
        return min(self._budget.queued_bytes_max, self._budget.arriving_bytes_max - self._buffers.held_bytes)

    # -- queued requests ----------------------------------------------------------------------------------------------

    def add(self, size_bytes: int, count: Callable[[], int]) -> None:
        """Note requests that were read. ``count`` returns what their source has queued, until that is 0. Hot path."""
        self._counters[count] = None
        self._queued_bytes += size_bytes
        if not self.is_full and not self._has_room():
            self._count()
            # With hardly any room, every read would count again.
            if self._queued_bytes > self._budget.input_share(self._budget.queued_bytes_max) * 7 // 8:
                self.is_full = True
                self._poll_later()

    def wait(self, reader: Reader) -> None:
        """Call ``read_on`` when it is the reader's turn. It may then take one read, even if ``is_full``."""
        assert self.is_full, "a reader waits although there is room"
        self._waiting[reader] = None
        self._budget.note_limited()

    def _has_room(self) -> bool:
        return self._queued_bytes <= self._budget.input_share(self._budget.queued_bytes_max)

    def _count(self) -> None:
        self._budget.measure()
        sizes = {count: size for count in [*self._counters] if (size := count())}
        self._counters = dict.fromkeys(sizes)
        # Followers have their own shares. Their writes count only near the point where the log would refuse writes.
        self._queued_bytes = max(sum(sizes.values()), self.count_log_bytes() - self._budget.log_slowing_bytes)
        if self._status.node.is_stalled and not self._budget.is_short:
            # Writes are refused now, which their clients have to learn, and reads must not wait for the log.
            self._queued_bytes = 0

    # -- long requests ------------------------------------------------------------------------------------------------

    def reserve(self, reader: Reader, size_bytes: int, received_bytes: int) -> bool:
        """Reserve the size of a reader's incomplete requests, of which ``received_bytes`` have just arrived.

        Return False if the reader has to wait for ``read_on``.
        """
        reservation = self._reservations.get(reader)
        if reservation is None or size_bytes < reservation.size_bytes:
            # A reader that has finished a request goes to the back.
            self.release(reader)
            reservation = self._reservations[reader] = _Reservation()
        reservation.received_bytes += received_bytes
        reservation.wanted_bytes = size_bytes
        if self._grant(reservation):
            return True
        self._budget.note_limited()
        self._poll_later()
        return False

    def release(self, reader: Reader) -> None:
        """End a reader's reservation, if it has one."""
        if (reservation := self._reservations.pop(reader, None)) is not None:
            self._resize(reservation, 0)
            self.wake_soon()

    def forget(self, reader: Reader) -> None:
        """Drop a reader whose client has gone."""
        self._waiting.pop(reader, None)
        self.release(reader)

    def _grant(self, reservation: _Reservation) -> bool:
        budget = self._budget
        growth = reservation.wanted_bytes - reservation.size_bytes
        share = budget.input_share(budget.arriving_bytes_max)
        medium_share = budget.input_share(budget.medium_bytes_max)
        fits = (
            not growth
            or self._reserved_bytes + growth <= share
            or (reservation.wanted_bytes <= MEDIUM_REQUEST_BYTES and self._medium_bytes + growth <= medium_share)
        )
        if not fits and reservation is not next(iter(self._reservations.values())):
            return False
        self._resize(reservation, reservation.wanted_bytes)
        return True

    def _resize(self, reservation: _Reservation, size_bytes: int) -> None:
        self._reserved_bytes += size_bytes - reservation.size_bytes
        if reservation.size_bytes <= MEDIUM_REQUEST_BYTES:
            self._medium_bytes -= reservation.size_bytes
        if size_bytes <= MEDIUM_REQUEST_BYTES:
            self._medium_bytes += size_bytes
        reservation.size_bytes = size_bytes
        reservation.wanted_bytes = 0

    # -- going on -----------------------------------------------------------------------------------------------------

    def wake_soon(self) -> None:
        """Look for room in the next turn if any reader waits, because requests have ended. Hot path."""
        if self._is_poll_due and not self._is_wake_due:
            self._is_wake_due = True
            self._timers.soon(self._wake)

    def _wake(self) -> None:
        self._is_wake_due = False
        for reader, reservation in self._reservations.items():
            if reservation.wanted_bytes and self._grant(reservation):
                self._waiting[reader] = None
                self.is_full = True
        if not self.is_full:
            return
        self._poll_later()
        self._count()
        while self._waiting and self._has_room():
            reader = next(iter(self._waiting))
            del self._waiting[reader]
            reader.read_on()
        self.is_full = not self._has_room()

    def _poll_later(self) -> None:
        if not self._is_poll_due:
            self._is_poll_due = True
            self._timers.after(POLL_SECONDS, self._poll)

    def _poll(self) -> None:
        self._is_poll_due = False
        has_waiting = bool(self._waiting)
        for reader, reservation in [*self._reservations.items()]:
            if reservation.wanted_bytes:
                has_waiting = True
            elif reservation.received_bytes >= LONG_REQUEST_BYTES:
                reservation.received_bytes = reservation.stalled_polls = 0
            elif reader not in self._waiting:
                reservation.stalled_polls += 1
                if reservation.stalled_polls > STALL_POLLS:
                    self.release(reader)
        if has_waiting:
            self._budget.note_limited()
        if has_waiting or self.is_full:
            self._poll_later()
            self._wake()
