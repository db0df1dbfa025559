"""Tells the log which replies to blocking commands this node has dealt with, so that they need not be kept any longer.

Guarantees: a reply is never confirmed while its data may still have to be put back. No command is sent while the log
keeps no reply for this node.
Leaves to the caller: calling ``send_if_due`` about ten times a second, between entries.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from kvservice.commands.internal.blocked_clients import DELIVERED
from kvservice.dispatch.internal_client import InternalClient
from kvservice.dispatch.status import Timers, UniqueIds
from kvservice.protocol.reply import OK, Reply
from kvservice.state_machine.machine import Machine
from kvservice.state_machine.tables.blocked_clients import BlockedClientTable

INTERVAL_SECONDS: Final = 1.0
"""A confirmation is a write, so a queue with few jobs should not cause one for each."""
MANY_REPLIES: Final = 10
"""So many are confirmed without waiting for the interval, because every node holds them in memory."""


class Confirmations:
    """The confirmations of one node."""

    def __init__(
        self,
        machine: Machine,
        ids: UniqueIds,
        timers: Timers,
        internal: InternalClient,
        is_open: Callable[[bytes], bool],
    ) -> None:
        # is_open: returns whether this node has yet to deliver the reply to a wait, or to have its data put back.
        self._machine = machine
        self._table = machine.tables.of(BlockedClientTable)
        self._ids = ids
        self._timers = timers
        self._internal = internal
        self._is_open = is_open
        self.ahead_of_log: list[bytes] = []
        """The waits that were answered with the leader's reply. This node's log may not reach them for a long time."""
        self._confirmed_index = 0
        self._due_s = 0.0
        self._is_in_flight = False

    def send_if_due(self) -> None:
        """Confirm the replies up to the first that is still open."""
        if self._is_in_flight:
            return
        life = self._ids.incarnation
        now_s = self._timers.now()
        entries, confirmed = self._table.kept_for(life), self._confirmed_index
        index = min([entries[name] - 1 for name in filter(self._is_open, entries)], default=self._machine.index)
        count = len(self.ahead_of_log) + sum([confirmed < entry <= index for entry in entries.values()])
        if not count:
            self._due_s = now_s + INTERVAL_SECONDS
        if count < MANY_REPLIES and now_s < self._due_s:
            return
        names, self.ahead_of_log = self.ahead_of_log, []
        self._is_in_flight = True
        self._due_s = now_s + INTERVAL_SECONDS

        def answered(replies: list[Reply]) -> None:
            self._is_in_flight = False
            if replies == [OK]:
                self._confirmed_index = index
            else:
                self.ahead_of_log += names

        self._internal.ask(0, [[DELIVERED, life, b"%d" % index, *names]], answered)
