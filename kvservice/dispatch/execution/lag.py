"""Measures how far this node is from serving, in time, and defines what follows from that.

Raft knows only what a node has stored. The *lag* is for how long the node has known of a committed entry that it has
not applied, whether that entry is still on its way or waits in the node's own log.

    lag               consequence                                                   carried out by
    FORWARD_MS        a follower forwards its clients' commands                     forwarding/sent_batches
                      and releases its read lease                                   local_reads
    REPORT_MS         the node reports its lag to the others ten times a second     cluster/fitness
    BEHIND_MS more    it leads only if the voter with the smaller lag cannot        cluster/fitness
    SLOW_WRITES_MS    if a majority needs the node, the leader slows the writes     dispatch/limits/flow_control
    NOT_READY_MS      it is not ready                                               cluster/readiness
    cut_off_after_ms  a follower sends its clients away                             cluster/cut_off

A node that has missed entries, as after a start or a snapshot, does not know their age. It is *catching up* until it
has applied them, which has the consequences of NOT_READY_MS. A new leader is not ready either while it applies a
backlog of its predecessor.

One long entry is no backlog: neither fewer writes nor another node would help its clients. So it counts only in part
towards slowing writes and sending clients away. The same holds for a time in which the process stood still.

Indexes that cannot answer queries affect readiness and the choice of a leader. They have a backlog of their own,
which slows only their writers (indexes/indexing).

Guarantees: nothing is done per entry. The lag is too low by at most the time between two measurements.
Leaves to the caller: calling ``measure`` once a second, and every MEASURE_MS while ``is_waiting``.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from enum import IntEnum
from math import inf
from typing import Final, NamedTuple

from msgspec import Struct

from kvservice.dispatch.execution.runner import Runner
from kvservice.dispatch.status import ReplicaStatus
from replication.core.messages import InstallSnapshot
from replication.wiring import unconnected

MEASURE_MS: Final = 100
FORWARD_MS: Final = 100
REPORT_MS: Final = 200
"""A healthy follower stays below this, and so sends nothing extra."""
BEHIND_MS: Final = 300
"""A smaller difference between two voters costs less than choosing another leader."""
SLOW_WRITES_MS: Final = 600
"""A failover takes this much longer at most, because the next leader applies its backlog before it answers a write."""
NOT_READY_MS: Final = 5000
"""The recommended timeout of clients, and more than two syncs of 2 s."""

FORWARD_ENTRIES: Final = 100
"""With more unapplied entries, a follower forwards before any time has passed. A healthy one lags by few."""
MISSED_ENTRIES: Final = 1000
"""A node that learns of more entries at once has missed them, as in a partition."""
LONG_ENTRY_DELAY_MS: Final = 1000
LONG_ENTRY_BACKLOG_MS: Final = 250
"""How much one long entry adds to ``Lag.delay_ms`` and to ``Lag.backlog_ms``. A queue of such entries adds up."""
AFTER_SNAPSHOT_MS: Final = 3000
"""A follower that keeps up only by snapshots must still send its clients away. So after a snapshot that leaves nothing
to apply, the next entry begins with the earlier ``Lag.delay_ms``, but with no more than this."""
SAMPLE_SHARE: Final = 0.01
"""Samples are this share of the lag apart, so that even a lag of days needs only some thousand."""

assert MEASURE_MS <= FORWARD_MS < REPORT_MS < BEHIND_MS < SLOW_WRITES_MS < NOT_READY_MS
# One long entry alone never slows writes, and a node that was sent a snapshot has time left to catch up.
assert LONG_ENTRY_BACKLOG_MS < SLOW_WRITES_MS
assert LONG_ENTRY_DELAY_MS + AFTER_SNAPSHOT_MS < NOT_READY_MS
assert FORWARD_ENTRIES < MISSED_ENTRIES


class LagReport(Struct, frozen=True, omit_defaults=True):
    """What a node tells the others. A node that keeps up sends the defaults."""

    lag_ms: int = 0
    backlog_ms: int = 0
    applied_index: int = 0
    lacks_indexes: bool = False

    def is_behind(self, other: LagReport) -> bool:
        """Return whether the other node would serve clearly sooner. Entries come first: all commands need them."""
        if abs(self.lag_ms - other.lag_ms) >= BEHIND_MS:
            return self.lag_ms > other.lag_ms
        return self.lacks_indexes and not other.lacks_indexes and other.lag_ms <= self.lag_ms


NO_LAG: Final = LagReport()
UNKNOWN_LAG: Final = LagReport(NOT_READY_MS - BEHIND_MS)
"""A member without a recent report is preferred only to a node that is not ready."""


class NodesWithIndexes(IntEnum):
    """How many of the other members are ready, with complete indexes."""

    NONE = 0
    SOME = 1
    MAJORITY = 2


class _Sample(NamedTuple):
    """A commit index, and the readings of the three clocks when it was first seen."""

    commit_index: int
    now_ms: int
    delay_ms: int
    backlog_ms: int


class _CappedClock:
    """A clock that advances by at most ``cap_ms`` during a long entry, or between two readings."""

    def __init__(self, cap_ms: int) -> None:
        self.now_ms = 0
        self._cap_ms = cap_ms
        self._entry_began_ms = 0

    def advance(self, elapsed_ms: int, *, is_long: bool, has_ended: bool) -> None:
        self.now_ms += min(elapsed_ms, self._cap_ms)
        if has_ended:
            self._entry_began_ms = self.now_ms
        elif is_long:
            self.now_ms = min(self.now_ms, self._entry_began_ms + self._cap_ms)


class Lag:
    """The lag of one node, as of the last ``measure``."""

    def __init__(self, runner: Runner, status: ReplicaStatus, now_s: Callable[[], float]) -> None:
        self.lag_ms = 0
        self.delay_ms = 0
        """The lag that decides about sending clients away."""
        self.backlog_ms = 0
        """The lag that decides about slowing writes."""
        self.is_disk_slow = False
        """Whether this node's disk is so slow that the leader will soon stop sending it entries."""
        self.lacks_indexes: Callable[[], bool] = unconnected(lambda: False)
        """Returns whether a query would have to wait for its index (indexes/indexing)."""
        self._machine = runner.machine
        self._long_entries = runner.long_entries
        self._status = status
        self._now_s = now_s
        self._samples: deque[_Sample] = deque()
        """The commit indexes that are not applied yet, oldest first."""
        self._delay = _CappedClock(LONG_ENTRY_DELAY_MS)
        self._backlog = _CappedClock(LONG_ENTRY_BACKLOG_MS)
        self._measured_ms = self._applied = self._committed = 0
        self._goal: int | None = None
        """The index up to which the node is catching up; None until a leader has named its commit index."""
        self._snapshot_index = -1
        self._snapshot_bytes = self._carried_ms = 0
        self._piece_offset = 0
        self._arrived_bytes: float = 0
        """How much of a long append has arrived since an entry was last applied; infinite once it has begun again."""
        self._had_indexes = False
        """Whether the indexes have been complete since the keys were loaded."""
        self._indexes_behind_since_s = inf
        runner.on_restore.append(self._snapshot_received)

    # -- what follows from the lag ------------------------------------------------------------------------------------

    def answers_soon(self) -> bool:
        """Return whether a follower's clients may wait for its own log, instead of the leader's replies. Hot path."""
        entries = self._status.node.lag_entries
        return (
            (entries == 0 or (entries is not None and entries <= FORWARD_ENTRIES and self.lag_ms < FORWARD_MS))
            and not self.is_disk_slow
            and not self._machine.is_paused
        )

    def keeps_up(self) -> bool:
        """Return whether the leader's clients may wait for this node. A long entry alone does not delay its replies."""
        entries = self._status.node.lag_entries
        return entries is not None and entries <= FORWARD_ENTRIES and self.lag_ms < FORWARD_MS and not self.is_disk_slow

    def is_far_behind(self) -> bool:
        """Return whether clients should use another node."""
        node = self._status.node
        if node.is_leader:
            # It cannot forward, so all commands wait. But the entries of its own term are its clients' load, which
            # would follow them to any other node.
            return node.has_inherited_entries and self.lag_ms >= SLOW_WRITES_MS
        return node.lag_entries is None or self._is_catching_up or self.lag_ms >= NOT_READY_MS

    def judge_indexes(self, find_others: Callable[[], NodesWithIndexes]) -> bool:
        """Note since when the indexes are behind; return whether clients should use another node for their queries."""
        others = find_others() if self._check_indexes() else NodesWithIndexes.NONE
        # All nodes build a new index together, and the first to finish must not take the others out of service.
        if others < (NodesWithIndexes.MAJORITY if self._had_indexes else NodesWithIndexes.SOME):
            self._indexes_behind_since_s = inf
            return False
        now_s = self._now_s()
        self._indexes_behind_since_s = min(self._indexes_behind_since_s, now_s)
        return not self._had_indexes or 1000 * (now_s - self._indexes_behind_since_s) >= NOT_READY_MS

    def report(self) -> LagReport:
        """Return what the other nodes need to know."""
        lacks_indexes = self._check_indexes()
        if self.lag_ms < REPORT_MS:
            return LagReport(lacks_indexes=lacks_indexes)
        lag_ms = max(self.lag_ms, NOT_READY_MS) if self._is_catching_up else self.lag_ms
        return LagReport(lag_ms, self.backlog_ms, self._applied, lacks_indexes)

    @property
    def _is_catching_up(self) -> bool:
        return self._goal is None or self._applied < self._goal

    def _check_indexes(self) -> bool:
        """Return whether an index lacks keys. That is not known while the keys are being loaded."""
        node = self._status.node
        if node.is_restoring or not node.is_replayed:
            self._had_indexes = False
            return False
        lacks_indexes = self.lacks_indexes()
        if not (lacks_indexes or self._is_catching_up):
            self._had_indexes = True
        return lacks_indexes

    # -- measuring ----------------------------------------------------------------------------------------------------

    @property
    def is_waiting(self) -> bool:
        """Whether there is a committed entry to wait for."""
        return bool(self._samples)

    def measure(self) -> None:
        """Update the lag."""
        node = self._status.node
        samples = self._samples
        entries = node.lag_entries
        # The Raft node's index runs ahead while a snapshot is loaded.
        applied = self._machine.index if node.is_restoring else node.applied_index
        committed = max(node.commit_index, node.applied_index + (entries or 0))
        if entries is not None and (self._goal is None or committed > max(applied, self._committed) + MISSED_ENTRIES):
            self._goal = committed
        # A long append may arrive, and be lost, before it is committed. So it is followed even without a lag.
        is_arriving = self._measure_arrival()
        if samples or applied < committed:
            self._advance_clocks(is_arriving=is_arriving, has_ended=applied != self._applied or not samples)
            self._update_samples(applied, committed)
        if applied not in (self._applied, self._snapshot_index):
            self._arrived_bytes = 0
        self._applied = applied
        self._committed = max(committed, self._committed)

    def note_snapshot_bytes(self, total_bytes: int) -> None:
        """Take the count of the snapshot bytes that have arrived. A node that gets more has missed entries."""
        if total_bytes != self._snapshot_bytes:
            self._snapshot_bytes = total_bytes
            self._goal = None

    def _advance_clocks(self, *, is_arriving: bool, has_ended: bool) -> None:
        before_ms, self._measured_ms = self._measured_ms, round(1000 * self._now_s())
        is_long = is_arriving or self._long_entries.is_running
        for clock in self._delay, self._backlog:
            clock.advance(self._measured_ms - before_ms, is_long=is_long, has_ended=has_ended)

    def _update_samples(self, applied: int, committed: int) -> None:
        samples = self._samples
        now = _Sample(committed, self._measured_ms, self._delay.now_ms, self._backlog.now_ms)
        while samples and samples[0].commit_index <= applied:
            samples.popleft()
        newest = samples[-1] if samples else None
        if committed > (applied if newest is None else newest.commit_index) and (
            newest is None or now.now_ms - newest.now_ms > self.lag_ms * SAMPLE_SHARE
        ):
            samples.append(now)
        oldest = samples[0] if samples else now
        self.lag_ms = now.now_ms - oldest.now_ms
        self.backlog_ms = max(0, now.backlog_ms - oldest.backlog_ms)
        delay_ms = max(0, now.delay_ms - oldest.delay_ms)
        # Clients hear nothing of the entries that a snapshot skips, so their wait goes on until an entry is applied.
        if applied != self._applied:
            waited_ms = max(self.delay_ms, self._carried_ms) if applied == self._snapshot_index else 0
            self._carried_ms = max(0, waited_ms - delay_ms) if samples else min(waited_ms, AFTER_SNAPSHOT_MS)
        self.delay_ms = delay_ms + self._carried_ms if samples else 0

    def _measure_arrival(self) -> bool:
        """Note how much of a long append has come; return whether it is more. One that is sent again is no progress."""
        offset = self._status.node.piece_offset
        if offset == self._piece_offset:
            return False
        self._piece_offset = offset
        self._arrived_bytes = offset if offset >= self._arrived_bytes else inf
        return self._arrived_bytes < inf

    def _snapshot_received(self, snapshot: InstallSnapshot) -> None:
        self._snapshot_index = snapshot.last_index
        self._goal = None
        self._had_indexes = False
