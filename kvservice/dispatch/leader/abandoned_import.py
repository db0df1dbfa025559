"""The leader ends an import of files whose process has gone, because no key expires while its record exists.

Each batch of the import renews the record, and the import sends empty ones meanwhile (migration/record). An import that
follows a server is left alone: the cluster refuses other clients' writes, and the import can be resumed.

Guarantees: only time in which a renewal could have been applied counts, so a failover, a slow entry or CLIENT PAUSE
ends no import. One that was ended fails with its next batch. There is no timer without such a record.
Leaves to the caller: nothing.
"""

from __future__ import annotations

from collections.abc import Callable

from kvservice.commands.internal.import_record import END
from kvservice.dispatch.internal_client import InternalClient
from kvservice.dispatch.status import ReplicaStatus, Timers
from kvservice.observability.logs import Event, Log
from kvservice.protocol.reply import OK, Reply
from kvservice.state_machine.machine import Machine
from kvservice.state_machine.tables.imports import SILENT_SECONDS_MAX

log = Log("expiry")


class AbandonedImport:
    """Counts the seconds since the last renewal while this node is the leader."""

    def __init__(
        self,
        machine: Machine,
        status: ReplicaStatus,
        timers: Timers,
        internal: InternalClient,
        may_expire: Callable[[], bool],
    ) -> None:
        self._table = machine.imports
        self._status = status
        self._timers = timers
        self._internal = internal
        self._may_expire = may_expire
        self._silent_seconds = 0
        self._awaited_index = 0
        """The end of the log when the last second was counted."""
        self._is_armed = False
        self._table.on_renewed = self._start_over
        status.on_leader_change.append(self._start_over)

    def _start_over(self) -> None:
        self._silent_seconds = self._awaited_index = 0
        self._arm()

    def _arm(self) -> None:
        running = self._table.running
        if running is not None and not running.address and not self._is_armed:
            self._is_armed = True
            self._timers.after(1, self._check)

    def _check(self) -> None:
        self._is_armed = False
        self._arm()
        node, running = self._status.node, self._table.running
        if running is None or running.address or not node.is_leader:
            return
        if node.applied_index < self._awaited_index or not self._may_expire():
            return
        self._awaited_index = node.last_index
        self._silent_seconds += 1
        if self._silent_seconds >= SILENT_SECONDS_MAX:
            # If this fails, the next second repeats it.
            self._internal.ask(0, [[END, running.importer]], self._ended)

    def _ended(self, replies: list[Reply]) -> None:
        if replies == [OK]:
            log.warning(Event.IMPORT_ABANDONED, silent_seconds=SILENT_SECONDS_MAX)
