"""Measures the round trip to each peer from the timestamps that nodes exchange once a second.

A node returns a peer's last timestamp, advanced by the time for which it has held it. So clocks need not agree.

Guarantees: the result is the shortest of the last SAMPLES measurements. A pause of either node makes a message late
just as a slow link does, but only a slow link delays every one.
Leaves to the caller: carrying the timestamps.
Reference: RFC 3550, section 6.4.1 (LSR and DLSR).
"""

from __future__ import annotations

from collections import deque
from collections.abc import Collection
from typing import Final

SAMPLES: Final = 8
"""Pauses often come in series. Taking them for a slow link would lengthen the next failover to several seconds."""


class RoundTrips:
    """The round trips from one node, in ms."""

    def __init__(self) -> None:
        self._offsets_ms: dict[str, int] = {}
        """Each peer's last timestamp, less this node's time when it arrived."""
        self._newest_ms: dict[str, int] = {}
        self._samples_ms: dict[str, deque[int]] = {}

    def echoes(self, now_ms: int) -> dict[str, int]:
        """Return the timestamp to send back to each peer."""
        return {peer: now_ms + offset_ms for peer, offset_ms in self._offsets_ms.items()}

    def received(self, peer: str, sent_ms: int, echo_ms: int | None, now_ms: int) -> None:
        """Take a peer's timestamp, and the one that it sends back."""
        self._offsets_ms[peer] = sent_ms - now_ms
        if echo_ms is not None:
            self._newest_ms[peer] = max(0, now_ms - echo_ms)

    def sample(self, members: Collection[str]) -> None:
        """Keep the newest measurement of each member, and forget other nodes. Call once a second."""
        for peer, newest_ms in self._newest_ms.items():
            self._samples_ms.setdefault(peer, deque(maxlen=SAMPLES)).append(newest_ms)
        self._newest_ms.clear()
        for peer in [peer for peer in self._offsets_ms if peer not in members]:
            del self._offsets_ms[peer]
            self._samples_ms.pop(peer, None)

    def to(self, peer: str) -> int:
        """Return the round trip to a peer; 0 if it is not known."""
        samples_ms = self._samples_ms.get(peer, ())
        return min(samples_ms) if len(samples_ms) > 1 else 0
