"""The leader puts the ids of expired leases into the log, so that every node removes them at the same entry.

Guarantees: an expired lease is in the log some milliseconds later. Many that expire together are spread over several
entries. There is no timer without leases, and otherwise one for the earliest expiry time.
Leaves to the caller: nothing.
"""

from __future__ import annotations

from functools import partial
from typing import Final

from kvservice.commands.internal.leases import PASSED
from kvservice.dispatch.internal_client import InternalClient
from kvservice.dispatch.status import ReplicaStatus, Timers
from kvservice.keyspace.work_factor import WorkFactor
from kvservice.protocol.reply import ErrorReply, Reply
from kvservice.state_machine.machine import Machine
from kvservice.state_machine.tables.blocked_clients import NEVER_MS
from kvservice.state_machine.tables.leases import LeaseTable

CHECK_MS: Final = 10
"""The shortest time between two checks. A check may find only that the earliest leases were renewed."""
RETRY_MS: Final = 100
"""The delay after a proposal has failed."""
FACTOR_MAX: Final = 16
"""By how much entries can grow while leases are granted faster than they are removed (keyspace/work_factor)."""


class LeaseExpiry:
    """Expires leases while this node is the leader."""

    def __init__(self, machine: Machine, status: ReplicaStatus, timers: Timers, internal: InternalClient) -> None:
        self._status = status
        self._timers = timers
        self._internal = internal
        self._table = machine.tables.of(LeaseTable)
        self._table.on_due = self._arm
        self._armed_ms = NEVER_MS
        """When the next check is due."""
        self._is_in_flight = False
        self._factor = WorkFactor(FACTOR_MAX)
        self._status.on_leader_change.append(self._arm)

    def _arm(self, pause_ms: int = CHECK_MS) -> None:
        """Set the timer for the earliest expiry time, unless an earlier timer is set."""
        if self._is_in_flight or self._table.due_ms >= self._armed_ms or not self._status.node.is_leader:
            return
        now_ms = self._timers.wall_clock_ms()
        self._armed_ms = due_ms = max(self._table.due_ms, now_ms + pause_ms)
        self._timers.after((due_ms - now_ms) / 1000, partial(self._check, due_ms))

    def _check(self, due_ms: int) -> None:
        if due_ms != self._armed_ms:
            return
        self._armed_ms = NEVER_MS
        now_ms = self._timers.wall_clock_ms()
        if self._table.due_ms > now_ms - RETRY_MS:
            self._factor.reset()
        factor = self._factor.for_backlog(len(self._table))
        numbers = self._table.passed(now_ms, factor) if self._status.node.is_leader else []
        if numbers:
            self._is_in_flight = True
            self._internal.ask(0, [[PASSED, *(b"%d" % number for number in numbers)]], self._answered)
        else:
            self._arm()

    def _answered(self, replies: list[Reply]) -> None:
        self._is_in_flight = False
        self._arm(RETRY_MS if isinstance(replies[0], ErrorReply) else CHECK_MS)
