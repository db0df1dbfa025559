"""Ends the work for clients when the node shuts down.

Leaves to the caller: waiting for the calls in flight after each of the two steps (process/server).
"""

from __future__ import annotations

from time import perf_counter_ns

from kvservice.dispatch.clients.blocked import BlockedClients
from kvservice.dispatch.clients.lock_calls import LockCalls
from kvservice.dispatch.clients.pauses import Pauses
from kvservice.dispatch.dispatcher import Dispatcher
from kvservice.dispatch.forwarding.forwarder import Forwarder
from kvservice.dispatch.internal_client import InternalClient
from kvservice.dispatch.status import ReplicaStatus
from kvservice.errors import ShuttingDown
from kvservice.protocol.table import CommandTable


class Drain:
    """The two steps of a graceful shutdown."""

    def __init__(
        self,
        table: CommandTable,
        status: ReplicaStatus,
        client: InternalClient,
        dispatcher: Dispatcher,
        forwarder: Forwarder,
        pauses: Pauses,
        blocked: BlockedClients,
        lock_calls: LockCalls,
    ) -> None:
        self._table = table
        self._status = status
        self._client = client
        self._dispatcher = dispatcher
        self._forwarder = forwarder
        self._pauses = pauses
        self._blocked = blocked
        self._lock_calls = lock_calls

    def begin(self) -> None:
        """Refuse data commands from now on. Commands in flight finish; blocked and paused clients get an error."""
        # Both send commands, so they must come before the refusal.
        self._blocked.end_all()
        self._lock_calls.end_all()
        self._status.refusal = ShuttingDown()
        self._pauses.unpause()

    def end(self) -> bool:
        """Put back what was popped for clients that are still unanswered; return whether that has begun a write."""
        # This also makes the compiled front hand over the pops in its batches.
        self._forwarder.stop_waiting_for_log()
        if (command := self._blocked.take_undelivered()) is not None:
            session = self._client.new_session(0)
            session.waiting.append((1, lambda _replies: None))
            # Admission refuses every command by now.
            self._dispatcher.dispatch(session, [self._table.spec_for(command)], [command], perf_counter_ns())
        return command is not None
