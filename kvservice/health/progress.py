"""Measures whether this node makes progress: its disk, its commits, its lag, its links and its clock. Does no I/O.

Guarantees: nothing is done per command or per entry.
Leaves to the caller: calling ``ProgressMeter.measure`` once a second.
"""

from __future__ import annotations

import re
from typing import Final

from kvservice.cluster.members import Members
from kvservice.cluster.peer_plane import PeerPlane
from kvservice.dispatch.clients.pauses import Pauses
from kvservice.dispatch.execution.lag import Lag
from kvservice.dispatch.limits.throttle import Throttle
from kvservice.dispatch.status import ReplicaStatus
from kvservice.errors import Busy
from kvservice.health.report import NOT_WAITING, Progress
from kvservice.node.starting import StartingNode
from kvservice.node.this_node import ThisNode
from kvservice.settings.printable import printable
from kvservice.state_machine.machine import Machine

STALL_ALARM_MS: Final = 7000
"""A leader that knows no cause takes writes for longer (cluster/fitness), but its clients have timed out by now."""
ERROR_LENGTH_MAX: Final = 200
CLIENT_PAUSE: Final = "CLIENT PAUSE"
SCRIPT: Final = "a script"
LONG_COMMAND: Final = "a long command"
LARGE_WRITE: Final = "a large write on its slow links"
LARGE_WRITE_MS: Final = 3000
_PATH: Final = re.compile(r"""(?<=: )(['"]).*\1|(?<!\w)/\S+""")
"""The file name of an OSError, or an absolute path."""


class ProgressMeter:
    """Reads the progress of one node from memory."""

    def __init__(
        self,
        machine: Machine,
        this_node: ThisNode,
        status: ReplicaStatus,
        pauses: Pauses,
        throttle: Throttle,
        lag: Lag,
        members: Members,
        peers: PeerPlane,
    ) -> None:
        self._machine = machine
        self._this_node = this_node
        self._status = status
        self._pauses = pauses
        self._throttle = throttle
        self._lag = lag
        self._members = members
        self._peers = peers

    def measure(self) -> Progress:
        """Return what the node is waiting for."""
        node = self._status.node
        if isinstance(node, StartingNode):
            return NOT_WAITING
        self._lag.measure()
        this_node, lag_s = self._this_node, self._lag.lag_ms // 1000
        is_sending = node.is_leader and node.commit_age_ms - node.progress_age_ms >= LARGE_WRITE_MS
        return Progress(
            sync_age_s=node.syncs.age_ms // 1000,
            is_disk_hung=node.is_disk_hung,
            is_disk_full=this_node.disk.is_full,
            is_waiting_for_space=this_node.wal_stats.is_waiting_for_space,
            writes_refused_for=this_node.disk.writes_refused_for,
            is_limiting_clients=this_node.budget.is_limiting_clients,
            commit_age_s=node.commit_age_ms // 1000,
            is_stalled=node.is_stalled or (node.is_leader and node.progress_age_ms >= STALL_ALARM_MS),
            lag_s=lag_s,
            writes_slowed_for=self._throttle.slowed_for,
            blocked_by=LARGE_WRITE if is_sending else self._blocked_by(lag_s),
            clock_off_s=round(node.log_time.off_ms() / 1000),
            log_ahead_s=node.log_time.ahead_ms // 1000 if node.is_leader else 0,
            link_errors={name: error for name in self._others() if (error := self._link_error(name))},
        )

    def hears(self) -> list[str]:
        """Return the other members that this node is in contact with."""
        return list(filter(self._peers.liveness.is_up, self._others()))

    def _others(self) -> list[str]:
        return [name for name in self._members.configuration.members if name != self._members.name]

    def _blocked_by(self, lag_s: int) -> str:
        if isinstance(self._status.refusal, Busy):
            return SCRIPT
        if lag_s and self._machine.is_paused and self._status.node.is_leader:
            return LONG_COMMAND
        return CLIENT_PAUSE if self._pauses.is_client_pause else ""

    def _link_error(self, name: str) -> str:
        if problem := self._peers.peers.problem_with(name, is_leader=name == self._status.node.leader_id):
            return public_error(problem)
        return "" if self._peers.liveness.is_up(name) else "nothing arrives from it"


def public_error(error: str) -> str:
    """Return an error as it may be shown without a password. Its text may come from the other end of the link."""
    return printable(_PATH.sub("(a file)", error[: 10 * ERROR_LENGTH_MAX])[:ERROR_LENGTH_MAX])
