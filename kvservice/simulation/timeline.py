"""What the simulator knows about the log's time, for the models of commands that depend on it.

It checks one rule: no timestamp is far beyond the latest time that the clocks of a majority of the voters have shown
together, since the log's time was last set back.

Guarantees: listeners get each entry once, in log order, when the first node is about to apply it. They get an entry
that sets the time back twice, with ``stamp_ms`` at the time before and after it.
Leaves to the caller: reporting every entry that a node applies, every set of voters, and every step of a wall clock.
"""

from __future__ import annotations

from collections.abc import Callable, Collection
from typing import TYPE_CHECKING, Final

from kvservice.commands.internal.clocks import AHEAD, is_set_back
from kvservice.protocol.payload import groups_of
from kvservice.simulation.clock import VirtualClock
from kvservice.simulation.rules import RuleBroken
from kvservice.state_machine.tables import clocks
from replication.member_clocks import CLOSE_MS, ROUGH_MS, VALID_MS

if TYPE_CHECKING:
    from replication.core.messages import Entry

EPOCH_MS: Final = 1_700_000_000_000
"""What a correct wall clock shows at the start of a run."""
NOTE: Final = b"*2\r\n$%d\r\n%b\r\n" % (len(AHEAD), AHEAD)


class Timeline:
    """The timestamps of the log, and the range of the hosts' wall clocks."""

    def __init__(self, clock: VirtualClock, *, is_checked: bool = False) -> None:
        # is_checked: false for a shard, which follows the time of the others when slots move.
        self.stamp_ms = 0
        """The log's time at the newest entry that any node has applied."""
        self.listeners: list[Callable[[Entry], None]] = []
        self._clock = clock
        self._is_checked = is_checked
        self._index = 0
        self._offset_ms_min = self.offset_ms_max = 0
        self._note = 0, 0
        """How far the log's time was noted to be ahead, and when."""
        self._offsets_ms: dict[str, int] = {}
        self._former: list[tuple[int, str, int]] = []
        """When a clock was set, its host, and its offset until then. Peers go by the old reading for a while."""
        self._voters: set[frozenset[str]] = set()
        self._majority_ms = {0: 0}
        """The greatest offset of a majority: under 0 for the log as it is, and under its time for each set-back."""

    def applies(self, entry: Entry) -> None:
        """Record that a node is about to apply an entry. Raises RuleBroken."""
        if entry.index <= self._index:
            return
        self._index = entry.index
        if is_set_back(entry.payload):
            self._reach(entry, _first_number(entry))
            self.stamp_ms, self._note = 0, (0, 0)
            self._majority_ms[0] = self._majority_ms[entry.stamp_ms]
        elif entry.payload.startswith(NOTE):
            self._note = _first_number(entry), max(self.stamp_ms, entry.stamp_ms)
        self._reach(entry, entry.stamp_ms)

    def _reach(self, entry: Entry, stamp_ms: int) -> None:
        beyond_ms = stamp_ms - (EPOCH_MS + self._clock.now_us // 1000 + self._majority_ms[0])
        if self._is_checked and beyond_ms > CLOSE_MS:
            raise RuleBroken("time of a majority", f"entry {entry.index} is {beyond_ms} ms beyond its clocks")
        self.stamp_ms = max(self.stamp_ms, stamp_ms)
        for listener in self.listeners:
            listener(entry)

    @property
    def ahead_ms(self) -> int:
        """How far before ``stamp_ms`` absolute times are refused."""
        ahead_ms, noted_ms = self._note
        return ahead_ms if self.stamp_ms < noted_ms + clocks.VALID_MS else 0

    def voters_changed(self, voters: Collection[str]) -> None:
        """Record a set of voters. It counts from then on, because a node that is behind may still use it."""
        self._voters |= {frozenset(voters)} if voters else set()
        self._raise_majority()

    def clock_stepped(self, name: str, offset_ms: int) -> None:
        """Record that the wall clock of a host is now off by ``offset_ms``."""
        self._offset_ms_min = min(self._offset_ms_min, offset_ms)
        self.offset_ms_max = max(self.offset_ms_max, offset_ms)
        self._former.append((self._clock.now_us, name, self._offsets_ms.get(name, 0)))
        self._offsets_ms[name] = offset_ms
        self._raise_majority()

    def set_back_proposed(self, to_ms: int) -> None:
        """Record that a leader has proposed to set the log's time back."""
        self._majority_ms.setdefault(to_ms, self._offset_ms_min)
        self._raise_majority()

    def _raise_majority(self) -> None:
        self._former = [each for each in self._former if self._clock.now_us - each[0] <= 1000 * (VALID_MS + CLOSE_MS)]
        offsets_ms = dict(self._offsets_ms)
        for _until_us, name, offset_ms in self._former:
            offsets_ms[name] = max(offsets_ms[name], offset_ms)
        for voters in self._voters:
            reached_ms = sorted(offsets_ms.get(name, 0) for name in voters)[(len(voters) - 1) // 2]
            self._majority_ms = {key: max(known_ms, reached_ms) for key, known_ms in self._majority_ms.items()}

    def earliest_ms(self, since_us: int) -> int:
        """Return the earliest time that a node can have used since a moment.

        Old offsets count, as a node distrusts a jump for a while. If no majority agrees after a restart, the log's time
        goes on where it stopped.
        """
        may_disagree = self.offset_ms_max - self._offset_ms_min > ROUGH_MS
        return EPOCH_MS + (0 if may_disagree else since_us // 1000) + self._offset_ms_min

    @property
    def latest_ms(self) -> int:
        """The latest time that a node can have used. Old offsets count, as the log's time stays ahead."""
        return EPOCH_MS + self._clock.now_us // 1000 + self.offset_ms_max


def _first_number(entry: Entry) -> int:
    return int(next(iter(groups_of(entry.payload)))[0][1])
