"""Decides how much of the log a leader keeps for its peers, although snapshots cover it.

A peer that needs a snapshot also needs everything that is written while it receives and loads that. Without these
entries it would need another snapshot, and might never catch up. So the log is kept for a peer that makes progress, as
far as the disk has room. For a peer that is down or stuck, only a little is kept.

Guarantees: safety never depends on this, because a peer whose entries are gone gets a snapshot.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Final

from replication.core.progress import PROBE, SNAPSHOT, Progress

KEPT_BYTES: Final = 64 << 20
"""Kept even for a peer that is down, if it lags by no more. Its restart then needs no snapshot."""
STUCK_TICKS: Final = 60_000
"""Ten minutes. A peer with a large backlog acknowledges nothing until it has loaded its snapshot."""


class LogRetention:
    """Follows the peers that need entries which could be purged."""

    def __init__(self, bytes_from: Callable[[int], int], kept_bytes: int) -> None:
        self.kept_bytes = kept_bytes
        self._bytes_from = bytes_from
        self._advanced: dict[str, tuple[int, int]] = {}
        """The match index of each such peer, and the tick at which it was last seen to make progress."""
        self._covered_before = 0
        self._failed_before: dict[str, int] = {}
        """What snapshots covered when a transfer to the peer last failed. The next transfer includes all that."""

    def transfer_failed(self, peer: str) -> None:
        """Note a failed transfer, so that a peer which can take no snapshot does not hold the log for ever."""
        self._failed_before[peer] = self._covered_before

    def first_needed(self, peers: Mapping[str, Progress], before_index: int, room_bytes: int, tick: int) -> int:
        """Return the first index to keep: at most ``before_index``, and earlier only within ``room_bytes`` of log."""
        first = self._covered_before = before_index
        earlier, self._advanced = self._advanced, {}
        self._failed_before = {peer: index for peer, index in self._failed_before.items() if peer in peers}
        for peer, progress in peers.items():
            wanted = max(progress.match + 1, self._failed_before.get(peer, 0))
            if wanted >= before_index:
                continue
            match, since = earlier.get(peer, (-1, tick))
            if match != progress.match or progress.state is SNAPSHOT:
                since = tick
            self._advanced[peer] = progress.match, since
            # A peer that loads may miss heartbeats. It returns to PROBE only when its connection ends.
            is_catching_up = (progress.is_active or progress.state is not PROBE) and tick - since < STUCK_TICKS
            if self._bytes_from(wanted) <= (room_bytes if is_catching_up else min(room_bytes, self.kept_bytes)):
                first = min(first, wanted)
        return first
