"""Detects that this node is cut off from the cluster's log, so that its clients are sent to the other nodes.

A node is cut off if one of these has lasted for some seconds:

    it has no leader     It cannot tell whether the others serve or the whole cluster has no majority. But a Redis
                         client does not reconnect because of CLUSTERDOWN.
    it is behind         The leader has committed entries that this node does not apply (dispatch/execution/lag).

In both cases a subscriber, a blocked client or a caching client would not notice anything.

Guarantees: an ordinary failover is too short to count, and so is one long entry, however long it takes to arrive or to
run. The state ends as soon as a leader is known and this node keeps up with it.
Leaves to the caller: measuring the lag, and reporting ticks. The listeners of ``ReplicaStatus.on_cut_off`` close the
connections.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from kvservice.dispatch.execution.lag import MEASURE_MS, NOT_READY_MS, Lag
from kvservice.dispatch.status import ReplicaStatus
from kvservice.observability.logs import Event, Log
from kvservice.settings.config import Config
from replication.node import TICK_MS, Node

REPEAT_MS: Final = 1000
"""A load balancer may keep sending clients to this node."""

log = Log("cluster")


class CutOffDetector:
    """Sets ``ReplicaStatus.is_cut_off``."""

    def __init__(self, config: Config, status: ReplicaStatus, lag: Lag, is_leader_stalled: Callable[[], bool]) -> None:
        self._status = status
        self._config = config
        self._is_leader_stalled = is_leader_stalled
        self._lag = lag
        self._following_ms = 0
        """For how long this node has been serving as a follower, while no leader was stalled."""
        self._leaderless_ms: int | None = None
        self._repeat_in_ms = 0

    @property
    def ticks_until_due(self) -> int:
        """How many ticks may pass before ``passed`` has to be called."""
        due_ms = MEASURE_MS if self._lag.is_waiting or self._status.is_cut_off else REPEAT_MS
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
        if leaderless_ms < after_ms and behind_ms < max(after_ms, NOT_READY_MS):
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
            self._following_ms = 0
        else:
            self._following_ms += elapsed_ms
        return min(self._following_ms, self._lag.delay_ms)
