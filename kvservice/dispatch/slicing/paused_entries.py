"""What happens to a node's clients while a long entry is half applied (slicing/long_entries)."""

from __future__ import annotations

from kvservice.dispatch.clients.pauses import Pauses
from kvservice.dispatch.execution.runner import Runner
from kvservice.dispatch.forwarding.forwarder import Forwarder
from kvservice.dispatch.limits.throttle import Throttle
from kvservice.dispatch.status import ReplicaStatus, Timers
from kvservice.state_machine.machine import Machine


class PausedEntries:
    """Holds sessions when an entry pauses, and resumes them when the node has caught up."""

    def __init__(
        self,
        machine: Machine,
        status: ReplicaStatus,
        timers: Timers,
        runner: Runner,
        forwarder: Forwarder,
        pauses: Pauses,
        throttle: Throttle,
    ) -> None:
        self._machine = machine
        self._status = status
        self._timers = timers
        self._runner = runner
        self._forwarder = forwarder
        self._pauses = pauses
        self._throttle = throttle
        self.since_s: float | None = None
        """Since when paused entries have held this node's clients without a break."""
        runner.long_entries.on_paused = self._entry_paused
        runner.long_entries.on_ended = self._entry_ended

    def _entry_paused(self) -> None:
        """Hold commands while a long entry is half applied, and send the replies that it has produced so far."""
        if self.since_s is None:
            self.since_s = self._timers.now()
        self._throttle.entry_paused()
        self._pauses.begin_entry()
        self._forwarder.batches.retry_reads()
        self._runner.answered()

    def _entry_ended(self) -> None:
        """Resume the held sessions, but only after catching up: other nodes may have answered from later entries."""
        self._pauses.run_stale_reads()
        self._status.node.applied()
        if not self._machine.is_paused:
            self.since_s = None
            self._pauses.end_entry()

    def leader_changed(self) -> None:
        """Release the sessions that a paused entry holds."""
        if self.since_s is not None:
            # What a former leader holds need not wait for its backlog, because it can now be forwarded.
            self._timers.soon(self._pauses.release_all)
