"""Decides how many connections a listening socket accepts in one turn of the event loop.

A new client costs about 200 us with its greeting, and another client's write takes several turns. So a turn accepts
few. That alone would let a busy node, which has few turns, accept slowly, and would fill its listen queue.

Guarantees: while clients are queued, a node accepts about 2,000 for each second of its other work, unless its turns
take more than 50 ms. It accepts ``ACCEPTS_MAX`` in each turn while the queue is at least half full, or if the system
does not tell the queue's length, as for a Unix socket.
Leaves to the caller: accepting.
"""

from __future__ import annotations

import socket
from time import thread_time
from typing import Final

from persistence.portable import listen_queue_share

ACCEPTS_MIN: Final = 10
ACCEPTS_MAX: Final = 100
SECONDS_PER_ACCEPT: Final = 0.0005
"""A turn accepts one connection for each such processor time that the last turn took. It is well above the cost of a
greeting, or the new clients themselves would make the turns ever longer."""


class AcceptLimit:
    """The limit of one listening socket."""

    def __init__(self, listener: socket.socket) -> None:
        self._listener = listener
        self._reached_s: float | None = None
        """The thread's processor time when the last turn reached its limit; None if it emptied the queue."""

    def begin_turn(self) -> int:
        """Return how many connections may be accepted now."""
        reached_s = self._reached_s
        self._reached_s = None
        share = listen_queue_share(self._listener)
        if share is None or share >= 0.5:
            return ACCEPTS_MAX
        if reached_s is None:
            return ACCEPTS_MIN
        return max(ACCEPTS_MIN, min(ACCEPTS_MAX, int((thread_time() - reached_s) / SECONDS_PER_ACCEPT)))

    def note_reached(self) -> None:
        """Note that the turn has accepted as many as it may."""
        # With an empty queue, the next call may come many turns later.
        if listen_queue_share(self._listener):
            self._reached_s = thread_time()
