"""The wall clocks of the voters as one node knows them, and the time on which a majority of them agrees.

A clock is kept as its *offset*: its reading less this node's monotonic clock. A reading that was delayed makes a clock
seem behind, never ahead.

A majority agrees if its clocks are within CLOSE_MS of the earliest among them. If there is no such majority, one within
ROUGH_MS will do, so that machines without a time service still follow their clocks.

Guarantees: the agreed time is at most CLOSE_MS beyond the clocks of a majority.
Leaves to the caller: reporting a peer's clock before its vote is counted, and then every few seconds (``heard``).
"""

from __future__ import annotations

from typing import Final

from replication.core.membership import Configuration
from replication.core.quorum import is_granted

CLOSE_MS: Final = 1000
"""More than the delay of a message, and less than the TTL of a typical lock."""
ROUGH_MS: Final = 600_000
"""What a clock without a time service drifts in about a year."""
VALID_MS: Final = 10_000
"""A reading counts for this long, because the clock may have been set since."""
REUSED_MS: Final = 100
"""A result is reused for this long, unless a clock has moved by more than this."""


class MemberClocks:
    """The clocks of one group. Until it has a configuration, the node is its only voter."""

    def __init__(self, name: str = "") -> None:
        self._name = name
        self._voters: tuple[str, ...] = (name,)
        self._outgoing: tuple[str, ...] = ()
        self._peers: dict[str, tuple[int, int]] = {}
        """Each peer's offset, and the monotonic time of the reading."""
        self._reused_until_ms = self._own_ms = 0
        self._agreed_ms: int | None = None
        self.is_rough = False
        """Whether the last result of ``agreed_ms`` needed ROUGH_MS."""

    def follow(self, configuration: Configuration) -> bool:
        """Take the members of a configuration; return whether the voters have changed."""
        before = self._voters, self._outgoing
        self._voters, self._outgoing = tuple(configuration.voters), tuple(configuration.outgoing)
        self._reused_until_ms = 0
        return before != (self._voters, self._outgoing)

    def heard(self, peer: str, clock_ms: int, monotonic_ms: int) -> None:
        """Take a reading of a peer's clock."""
        if peer not in self._peers:
            # A node that is behind hears from members that it does not know yet, so their readings are kept too.
            self._peers = {name: its for name, its in self._peers.items() if monotonic_ms - its[1] <= VALID_MS}
        self._peers[peer] = clock_ms - monotonic_ms, monotonic_ms
        self._reused_until_ms = 0

    def offsets_ms(self, own_ms: int, monotonic_ms: int) -> dict[str, int]:
        """Return the offsets of the voters that have reported lately. ``own_ms`` is this node's."""
        known = {
            peer: offset_ms
            for peer, (offset_ms, heard_ms) in self._peers.items()
            if monotonic_ms - heard_ms <= VALID_MS
        }
        known[self._name] = own_ms
        return {name: offset_ms for name, offset_ms in known.items() if name in self._voters or name in self._outgoing}

    def hears_majority(self, monotonic_ms: int) -> bool:
        """Return whether the clocks of a majority are known, whatever they say."""
        return is_granted(self._voters, self.offsets_ms(0, monotonic_ms), self._outgoing)

    def agreed_ms(self, own_ms: int, monotonic_ms: int) -> int | None:
        """Return the offset on which a majority agrees, which is ``own_ms`` if that is close to it; or None."""
        if monotonic_ms >= self._reused_until_ms or abs(own_ms - self._own_ms) > REUSED_MS:
            self._reused_until_ms, self._own_ms = monotonic_ms + REUSED_MS, own_ms
            offsets_ms = self.offsets_ms(own_ms, monotonic_ms)
            close_ms = self._earliest_of_majority(offsets_ms, CLOSE_MS)
            self.is_rough = close_ms is None
            self._agreed_ms = self._earliest_of_majority(offsets_ms, ROUGH_MS) if self.is_rough else close_ms
        agreed_ms = self._agreed_ms
        return own_ms if agreed_ms is not None and 0 <= self._own_ms - agreed_ms <= CLOSE_MS else agreed_ms

    def latest_ms(self, own_ms: int, monotonic_ms: int) -> int:
        """Return the offset on which a majority agrees closely, or else the greatest, since any may be right."""
        agreed_ms = self.agreed_ms(own_ms, monotonic_ms)
        if agreed_ms is not None and not self.is_rough:
            return agreed_ms
        return max(self.offsets_ms(own_ms, monotonic_ms).values(), default=own_ms)

    def _earliest_of_majority(self, offsets_ms: dict[str, int], span_ms: int) -> int | None:
        for earliest_ms in sorted(offsets_ms.values()):
            names = {name for name, offset_ms in offsets_ms.items() if 0 <= offset_ms - earliest_ms <= span_ms}
            if is_granted(self._voters, names, self._outgoing):
                return earliest_ms
        return None
