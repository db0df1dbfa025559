"""Detects that this node has had no leader for some seconds, so that its clients are sent to the other nodes.

A node cannot tell whether it is cut off or the whole cluster has no majority. If it is cut off, the others serve. But a
Redis client does not reconnect because of CLUSTERDOWN, and a subscriber or a blocked client would not notice anything.

Guarantees: an ordinary failover is too short to count. The state ends as soon as a leader is known.
Leaves to the caller: reporting ticks. The listeners of ``ReplicaStatus.on_cut_off`` close the connections.
"""

from __future__ import annotations

from typing import Final

from kvservice.dispatch.status import ReplicaStatus
from kvservice.observability.logs import Event, Log
from kvservice.settings.config import Config

TICK_MS: Final = 10
REPEAT_MS: Final = 1000
"""A load balancer may keep sending clients to this node."""

log = Log("cluster")


class CutOffDetector:
    """Sets ``ReplicaStatus.is_cut_off``."""

    def __init__(self, status: ReplicaStatus, config: Config) -> None:
        self._status = status
        self._config = config
        self._leaderless_ms = 0
        self._due_at_ms = 0

    @property
    def ticks_until_due(self) -> int:
        """How many ticks may pass before ``passed`` has to be called."""
        if not self._is_counting():
            return REPEAT_MS // TICK_MS
        return max(1, -((self._leaderless_ms - self._due_at_ms) // TICK_MS))

    def _is_counting(self) -> bool:
        return self._status.node.leader_id is None and self._config.cut_off_after_ms > 0

    def passed(self, ticks: int) -> None:
        """Advance by this many ticks of the Raft node, which leave out the time in which this process has stalled."""
        status, config = self._status, self._config
        if not self._is_counting():
            self._leaderless_ms = self._due_at_ms = 0
            status.is_cut_off = False
            return
        if not self._due_at_ms:
            self._due_at_ms = config.closes_clients_after_ms
            # The leader was still known in the ticks before the last one.
            return
        self._leaderless_ms += ticks * TICK_MS
        if self._leaderless_ms < self._due_at_ms:
            return
        if not status.is_cut_off:
            status.is_cut_off = True
            log.warning(Event.CUT_OFF, seconds=self._leaderless_ms // 1000)
        self._due_at_ms = self._leaderless_ms + REPEAT_MS
        for listener in status.on_cut_off:
            listener()
