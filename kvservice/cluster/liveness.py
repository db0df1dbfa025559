"""Peer liveness: which other members are up, judged by this node's streams to them and the digests they send.

The leader and its followers exchange heartbeats, which replication/core tracks. Followers send each other nothing but
their state digest, once a second (cluster/group), with index 0 while they have none. So a follower that dies is noticed
at once, when its streams close. One that goes silent (paused or partitioned) is noticed after SILENT_SECONDS.

Guarantees: a live, connected member counts as up, except in the second before its streams open. The index reported for
a member is one that it had reached when it sent its last digest.
Leaves to the caller: reporting new streams and digests, and asking only about members.
"""

from __future__ import annotations

from collections.abc import Callable, Collection
from time import monotonic
from typing import Final, NamedTuple

from kvservice.node.components import Sighting

SILENT_SECONDS: Final = 3.0
"""Three missed digests. If TCP is silent too, the stream itself ends after 10 s (PeerOptions)."""


class _LastDigest(NamedTuple):
    """What a member's last digest said, and when it arrived."""

    covered_index: int
    at_s: float
    refuses_clients: bool
    reads_stale: bool


class PeerLiveness:
    """Tracks which other members are up."""

    def __init__(self, has_stream: Callable[[str], bool], now_s: Callable[[], float] = monotonic) -> None:
        # has_stream: whether a stream from or to a member is open.
        self._has_stream = has_stream
        self._now_s = now_s
        self._last_digests: dict[str, _LastDigest] = {}
        """Bound: members."""

    def greeted(self, peer: str) -> None:
        """Record a new stream from a peer. The peer may have restarted with less data, so forget its index."""
        self._last_digests.pop(peer, None)

    def digest_received(
        self, peer: str, covered_index: int, *, refuses_clients: bool = False, reads_stale: bool = False
    ) -> None:
        """Record a member's digest of its state at ``covered_index``; 0 if it has no digest yet."""
        self._last_digests[peer] = _LastDigest(covered_index, self._now_s(), refuses_clients, reads_stale)

    def keep(self, members: Collection[str]) -> None:
        """Forget nodes that are no longer members."""
        for peer in [peer for peer in self._last_digests if peer not in members]:
            del self._last_digests[peer]

    def is_up(self, peer: str) -> bool:
        """Return whether a member is up. Before its first digest, an open stream in either direction is enough."""
        last = self._last_digests.get(peer)
        is_silent = last is not None and self._now_s() - last.at_s >= SILENT_SECONDS
        return not is_silent and self._has_stream(peer)

    def index_of(self, peer: str) -> int:
        """Return a lower bound of a member's applied index; 0 if unknown."""
        last = self._last_digests.get(peer)
        return 0 if last is None else last.covered_index

    def sighting(self, peer: str) -> Sighting:
        """Return all that the streams and the last digest say about a member."""
        seen, last = Sighting(self.is_up(peer), self.index_of(peer)), self._last_digests.get(peer)
        return seen._replace(refuses_clients=last.refuses_clients, reads_stale=last.reads_stale) if last else seen
