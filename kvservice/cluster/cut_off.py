"""Detects that this node is cut off from the cluster's log, so that its clients are sent to the other nodes.

A node is cut off if one of these has lasted for some seconds:

    it has no leader     It cannot tell whether the others serve or the whole cluster has no majority. But a Redis
                         client does not reconnect because of CLUSTERDOWN.
    it is behind         The leader has committed entries that this node does not apply, as with a hung or full disk.

In both cases a subscriber, a blocked client or a caching client would not notice anything.

Guarantees: an ordinary failover is too short to count, and so is one long entry, however long it takes to arrive or to
run. The state ends as soon as a leader is known and this node keeps up with it.
Leaves to the caller: reporting ticks. The listeners of ``ReplicaStatus.on_cut_off`` close the connections.
"""

from __future__ import annotations

from collections.abc import Callable
from math import inf
from typing import Final

from kvservice.dispatch.replica import Replica
from kvservice.observability.logs import Event, Log
from replication.core.messages import InstallSnapshot
from replication.node import TICK_MS, Node
from replication.sync_timer import HUNG_MS

REPEAT_MS: Final = 1000
"""A load balancer may keep sending clients to this node."""
CHECK_MS: Final = 250
"""The interval between two looks at a node that is waiting for an entry, or is cut off."""
LONG_ENTRY_MS: Final = 1000
"""An entry counts as taking at most this long while it is arriving or running. A queue of such entries adds up."""
AFTER_SNAPSHOT_MS: Final = 3000
"""So much of a delay is remembered after a snapshot that leaves nothing to apply. The next entry has the rest."""

log = Log("cluster")


class ApplyDelay:
    """Measures how long a follower takes to apply what the leader has committed, for one commit index at a time."""

    def __init__(self, replica: Replica) -> None:
        self._replica = replica
        self.is_waiting = False
        """Whether an index is being measured."""
        self._goal = self._index = self._offset = 0
        self._arrived_bytes: float = 0
        """How much of a long append has arrived since an entry was last applied; infinite once it has begun again."""
        self._earlier_entries_ms = self._entry_ms = 0
        self._last_ms = 0
        """The result for the previous index."""
        self._snapshot_index = 0
        replica.runner.on_restore.append(self._note_snapshot)

    def passed(self, node: Node, elapsed_ms: int) -> int:
        """Advance the time. Return the delay in ms: the last one that was measured, or a longer one so far."""
        # Unlike the Raft node's applied index, this one does not run ahead while a snapshot is loaded.
        index = self._replica.machine.index
        is_arriving = self._is_arriving(node.raft.piece_offset)
        if self.is_waiting:
            self._entry_ms += elapsed_ms
            if is_arriving or self._replica.runner.long_entries.is_running:
                self._entry_ms = min(self._entry_ms, LONG_ENTRY_MS)
        delay_ms = self._earlier_entries_ms + self._entry_ms
        if index != self._index:
            self._earlier_entries_ms, self._entry_ms, self._arrived_bytes = delay_ms, 0, 0
        self._index = index
        committed = node.raft.leader_committed or 0
        # Clients hear nothing of the entries that a snapshot skips, so the wait goes on until an entry is applied.
        if self.is_waiting and index == self._snapshot_index:
            if index >= committed:
                self._earlier_entries_ms, self._entry_ms, self._last_ms = min(delay_ms, AFTER_SNAPSHOT_MS), 0, 0
                return 0
        elif index >= self._goal:
            self.reset()
            self._goal = committed
            self.is_waiting = index < self._goal
            self._last_ms = delay_ms if self.is_waiting else 0
            return self._last_ms
        return max(delay_ms, self._last_ms)

    def _note_snapshot(self, snapshot: InstallSnapshot) -> None:
        self._snapshot_index = snapshot.last_index

    def _is_arriving(self, offset: int) -> bool:
        """Return whether more of a long append has come. One that is sent again and again is no progress."""
        if offset == self._offset:
            return False
        self._offset = offset
        self._arrived_bytes = offset if offset >= self._arrived_bytes else inf
        return self._arrived_bytes < inf

    def reset(self) -> None:
        """Forget all measurements."""
        self.is_waiting = False
        self._goal = self._earlier_entries_ms = self._entry_ms = self._last_ms = 0


class CutOffDetector:
    """Sets ``ReplicaStatus.is_cut_off``."""

    def __init__(self, replica: Replica, is_leader_stalled: Callable[[], bool]) -> None:
        self._status = replica.status
        self._config = replica.config
        self._is_leader_stalled = is_leader_stalled
        self._delay = ApplyDelay(replica)
        self._leaderless_ms: int | None = None
        self._repeat_in_ms = 0

    @property
    def ticks_until_due(self) -> int:
        """How many ticks may pass before ``passed`` has to be called."""
        due_ms = CHECK_MS if self._delay.is_waiting or self._status.is_cut_off else REPEAT_MS
        if self._status.node.leader_id is None and self._config.cut_off_after_ms and not self._status.is_cut_off:
            due_ms = min(due_ms, self._config.closes_clients_after_ms - (self._leaderless_ms or 0))
        return max(1, -(-due_ms // TICK_MS))

    def passed(self, node: Node, ticks: int) -> None:
        """Advance by this many ticks of the Raft node, which leave out the time in which this process has stalled."""
        status, after_ms, elapsed_ms = self._status, self._config.closes_clients_after_ms, ticks * TICK_MS
        if not after_ms:
            return
        leaderless_ms, behind_ms = self._count_leaderless(node, elapsed_ms), self._count_behind(node, elapsed_ms)
        # However short the setting is, a disk that is only slow must not cost a node its clients.
        if leaderless_ms < after_ms and behind_ms < max(after_ms, HUNG_MS):
            status.is_cut_off, self._repeat_in_ms = False, 0
            return
        if not status.is_cut_off:
            status.is_cut_off = True
            reason = "it has no leader" if leaderless_ms >= after_ms else "its log is behind the leader's"
            log.warning(Event.CUT_OFF, seconds=max(leaderless_ms, behind_ms) // 1000, reason=reason)
        self._repeat_in_ms -= elapsed_ms
        if self._repeat_in_ms <= 0:
            self._repeat_in_ms = REPEAT_MS
            for listener in status.on_cut_off:
                listener()

    def _count_leaderless(self, node: Node, elapsed_ms: int) -> int:
        if node.leader_id is not None:
            self._leaderless_ms = None
            return 0
        # At the first look, the leader was still known in the ticks before the last one.
        self._leaderless_ms = 0 if self._leaderless_ms is None else self._leaderless_ms + elapsed_ms
        return self._leaderless_ms

    def _count_behind(self, node: Node, elapsed_ms: int) -> int:
        # While the leader cannot commit, no node serves better than this one, and all of them still serve reads.
        if node.is_leader or not node.is_replayed or self._is_leader_stalled():
            self._delay.reset()
            return 0
        return self._delay.passed(node, elapsed_ms)
