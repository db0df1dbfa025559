"""Log time: the clock that timestamps entries, and against which expiry times are compared.

1. Log time is the *agreed time*, but never earlier than a previous timestamp. The agreed time is this node's wall clock
   if a majority of the voters agrees with it, and otherwise the majority's (replication/member_clocks).
2. While the agreed time is behind log time, log time advances by the monotonic clock, 1% slower. So ``EX 2`` expires
   after 2.02 s, and the clocks catch up by an hour in four days. This holds across leader changes, since every
   node knows the last timestamp and when it arrived.
3. If the agreed time jumps ahead by more than AHEAD_MS while the node runs, the jump is accepted only after DOUBT_MS.
   Until then the monotonic clock extrapolates the old time, so a brief jump has no effect. A return within DOUBT_MS
   of a drop is no jump: readings that were delayed, as by a pause of this node, make the agreed time seem behind.
4. While no majority agrees, the monotonic clock extrapolates the last agreed time, or else the last timestamp.
   An empty log begins at the earliest clock.
5. Log time goes back only with an entry that the operator has asked for (``Node.set_time_back``). It does so on each
   node when that entry enters its log, so whichever node leads next goes on from the time of its own last entry.

A majority cannot know whether its clocks are right at startup, so it trusts them. If they are behind the log then, or
do not agree, nothing tells how long the cluster was down, and keys expire that much later.

Guarantees: no clock makes a timestamp decrease. A minority of wrong clocks changes no timestamp.
Leaves to the caller: a monotonic clock that keeps running during suspend, reading the time at least every few seconds,
and reporting the peers' clocks (``heard``) and every timestamp that enters the log (``seen``,
``received``).
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from replication.core.membership import Configuration
from replication.member_clocks import MemberClocks

AHEAD_MS: Final = 1000
"""More than clock slewing or a leap second, and less than the TTL of a typical lock."""
DOUBT_MS: Final = 10_000
SLOWER: Final = 100
"""While the wall clock is behind, log time loses one part in this many (rule 2)."""
OFF_MS: Final = 2000
"""A clock that differs from the agreed time by more is wrong. That is twice what a delayed reading can explain."""
FAR_MS: Final = 5000
"""Log time is *far ahead* if the clocks are behind it by more, which a change of leaders cannot explain."""
SET_BACK_MS: Final = FAR_MS // 2
"""A timestamp that is earlier than expected by more than this follows an entry of rule 5, or was long on its way."""
COMPARE_MS: Final = 100
"""The wall clock is trusted without reading the monotonic clock for this long after both were compared."""

Clock = Callable[[], int]


class LogTime:
    """The log's time, as one node knows it."""

    __slots__ = (
        "_ahead_since_ms",
        "_base",
        "_clocks",
        "_compared",
        "_compared_ms",
        "_dropped",
        "_monotonic_ms",
        "_offset_ms",
        "_trusted_until_ms",
        "_wall_ms",
        "ahead_ms",
        "last_ms",
    )

    def __init__(self, wall_clock_ms: Clock, monotonic_clock_ms: Clock, last_ms: int = 0, name: str = "") -> None:
        self._clocks = MemberClocks(name)
        self._wall_ms = wall_clock_ms
        self._monotonic_ms = monotonic_clock_ms
        self.last_ms = last_ms
        """The latest known timestamp."""
        self.ahead_ms = 0
        """How far the last result of ``now_ms`` was ahead of the clocks; 0 unless that is far."""
        monotonic_ms = monotonic_clock_ms()
        self._base = last_ms, monotonic_ms
        """A pair of log time and monotonic time from around the last timestamp; the starting point of rule 2."""
        self._offset_ms: int | None = wall_clock_ms() - monotonic_ms
        """The accepted time minus the monotonic clock; None until a majority of the current voters has agreed."""
        self._ahead_since_ms: int | None = None
        """The monotonic time at which the agreed time jumped ahead."""
        self._dropped: tuple[int, int] | None = None
        """The offset before its drop, and the monotonic time of that, for DOUBT_MS."""
        self._compared = self._base
        """Wall and monotonic time at the last comparison in which log time followed the wall clock."""
        self._compared_ms = self._trusted_until_ms = 0
        """The range of the wall clock that needs no new comparison."""

    def now_ms(self) -> int:
        """Return the log's time. Hot path."""
        wall_ms = self._wall_ms()
        if self._compared_ms <= wall_ms < self._trusted_until_ms and wall_ms >= self.last_ms:
            return wall_ms
        return self._compare_clocks(wall_ms)

    def _compare_clocks(self, wall_ms: int) -> int:
        monotonic_ms = self._monotonic_ms()
        accepted_ms = self._accepted(wall_ms, monotonic_ms)
        slow_ms = max(self.last_ms, self._slow(monotonic_ms))
        if accepted_ms != wall_ms or wall_ms < slow_ms:
            self._trusted_until_ms = 0
            self.ahead_ms = 0
            if slow_ms - accepted_ms > FAR_MS:
                ahead_ms = slow_ms - monotonic_ms - self._clocks.latest_ms(wall_ms - monotonic_ms, monotonic_ms)
                self.ahead_ms = ahead_ms if ahead_ms > FAR_MS else 0
            return max(accepted_ms, slow_ms)
        self.ahead_ms = 0
        self._compared = wall_ms, monotonic_ms
        self._compared_ms, self._trusted_until_ms = wall_ms, wall_ms + COMPARE_MS
        return wall_ms

    def _accepted(self, wall_ms: int, monotonic_ms: int) -> int:
        """Return the agreed time, or its extrapolation (rules 3 and 4); 0 if only the log tells the time."""
        own_ms = wall_ms - monotonic_ms
        offset_ms = self._clocks.agreed_ms(own_ms, monotonic_ms)
        if offset_ms is None:
            self._ahead_since_ms = None
            if self._offset_ms is not None:
                return monotonic_ms + self._offset_ms
            if self.last_ms:
                return 0
            return monotonic_ms + min(self._clocks.offsets_ms(own_ms, monotonic_ms).values(), default=own_ms)
        self._note_drop(offset_ms, monotonic_ms)
        is_return = self._dropped is not None and offset_ms - self._dropped[0] <= AHEAD_MS
        if self._offset_ms is not None and offset_ms - self._offset_ms > AHEAD_MS and not is_return:
            if self._ahead_since_ms is None:
                self._ahead_since_ms = monotonic_ms
            if monotonic_ms - self._ahead_since_ms < DOUBT_MS:
                return monotonic_ms + self._offset_ms
        self._ahead_since_ms = None
        # A rough agreement may only be waiting for the next voter's clock, which must not count as a jump.
        if not self._clocks.is_rough or (self._offset_ms is not None and offset_ms > self._offset_ms):
            self._offset_ms = offset_ms
        return monotonic_ms + offset_ms

    def _note_drop(self, offset_ms: int, monotonic_ms: int) -> None:
        """Remember the accepted offset if the agreed one is now far lower."""
        if self._dropped is not None and monotonic_ms - self._dropped[1] >= DOUBT_MS:
            self._dropped = None
        if self._dropped is None and self._offset_ms is not None and self._offset_ms - offset_ms > AHEAD_MS:
            self._dropped = self._offset_ms, monotonic_ms

    def _slow(self, monotonic_ms: int) -> int:
        """Return log time according to rule 2."""
        base_ms, at_ms = self._base
        passed_ms = monotonic_ms - at_ms
        return base_ms + passed_ms - passed_ms // SLOWER

    def follow(self, configuration: Configuration) -> None:
        """Take the voters of a configuration. What other voters agreed on no longer counts."""
        if self._clocks.follow(configuration):
            self._offset_ms, self._trusted_until_ms = None, 0

    def heard(self, peer: str, clock_ms: int) -> None:
        """Take a reading of a peer's wall clock, or 0 if the peer reports none."""
        self._clocks.heard(peer, clock_ms, self._monotonic_ms())
        self._trusted_until_ms = 0

    def reading_ms(self) -> int:
        """Return this node's wall clock for its peers."""
        return max(1, self._wall_ms())

    def agreed_ms(self) -> int | None:
        """Return the time on which a majority agrees now, or None."""
        wall_ms, monotonic_ms = self._wall_ms(), self._monotonic_ms()
        offset_ms = self._clocks.agreed_ms(wall_ms - monotonic_ms, monotonic_ms)
        return None if offset_ms is None else monotonic_ms + offset_ms

    def off_ms(self) -> int:
        """Return how far this node's clock is ahead (or behind, if negative); 0 unless it is known to be wrong.

        If the clocks of a majority are known and do not agree, it is compared with the log's time.
        """
        agreed_ms = self.agreed_ms()
        if agreed_ms is None and not self._clocks.hears_majority(self._monotonic_ms()):
            return 0
        off_ms = self._wall_ms() - (self.now_ms() if agreed_ms is None else agreed_ms)
        return off_ms if abs(off_ms) > OFF_MS else 0

    def restart(self, stamp_ms: int) -> None:
        """Go on from a timestamp, whatever came before it."""
        self.last_ms, self._base = stamp_ms, (stamp_ms, self._monotonic_ms())
        self._offset_ms, self._trusted_until_ms = None, 0

    def received(self, stamp_ms: int) -> None:
        """On a follower, record the timestamp of the entry with which its log now ends. Hot path."""
        may_be_back = stamp_ms < self.last_ms or not self._trusted_until_ms
        if may_be_back and stamp_ms < self._slow(self._monotonic_ms()) - SET_BACK_MS:
            self.restart(stamp_ms)
        else:
            self.seen(stamp_ms)

    def seen(self, stamp_ms: int) -> None:
        """Record a timestamp that the log has reached. Hot path."""
        if stamp_ms <= self.last_ms:
            return
        self.last_ms = stamp_ms
        if self._compared_ms <= stamp_ms < self._trusted_until_ms:
            self._base = self._compared
            return
        monotonic_ms = self._monotonic_ms()
        if stamp_ms > self._slow(monotonic_ms):
            self._base = stamp_ms, monotonic_ms
