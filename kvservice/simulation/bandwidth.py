"""One direction of a simulated link with limited bandwidth, which carries the requests of the real send queue.

Sizes and rates are divided by SCALE, so that 1 MiB takes as long, and as many pieces, as 64 MiB would.
Leaves to the caller: latency, loss, and replacing the link when its connection ends.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

from kvservice.simulation.clock import VirtualClock
from replication.peer_channel import PeerOptions
from replication.send_queue import RequestReader, SendQueue
from replication.wire import StateDigest

SCALE: Final = 64
_REAL: Final = PeerOptions()
OPTIONS: Final = _REAL._replace(
    piece_bytes=_REAL.piece_bytes // SCALE, request_bytes_max=_REAL.request_bytes_max // SCALE
)


class LimitedLink:
    """Sends one request at a time, and passes its content to ``on_sent`` when the last byte has left."""

    def __init__(self, clock: VirtualClock, mbit_per_second: int, on_sent: Callable[[list[Any]], None]) -> None:
        self.queue = SendQueue(OPTIONS)
        self._reader = RequestReader(lambda: clock.now_us / 1_000_000)
        self._clock = clock
        self._mbit_per_second = mbit_per_second
        self._on_sent = on_sent
        self._is_sending = False

    def send(self, messages: list[Any]) -> None:
        """Queue Raft messages, or one digest."""
        if type(messages[0]) is StateDigest:
            self.queue.add_digest(messages[0])
        else:
            self.queue.add(messages)
        if not self._is_sending:
            self._send_next()

    def _send_next(self) -> None:
        request = self.queue.next_request()
        self._is_sending = request is not None
        if request is not None:
            # Short requests have their real size already.
            size_bytes = len(request) * (SCALE if len(request) >= OPTIONS.piece_bytes else 1)
            self._clock.after(8 * size_bytes // self._mbit_per_second, self._sent, request)

    def _sent(self, request: bytes) -> None:
        batch = self._reader.read(request)
        messages, digest = batch.messages, batch.digest
        if messages:
            self._on_sent(messages)
        if digest is not None:
            self._on_sent([digest])
        self._send_next()
