"""Finds the log index for the header of a gRPC response: that of the state which its replies reflect.

The node may have applied further entries by the time that a response is built, above all while a long read pauses. A
Watch that began at such a later index would miss their changes.

Guarantees: the index of a read is never higher than that of the state that it has read. That of a call which may
write is the applied index when it is answered.
"""

from __future__ import annotations

from kvservice.dispatch.connections import Connections
from kvservice.dispatch.status import UniqueIds
from kvservice.node.this_node import ThisNode
from kvservice.protocol.collecting_session import CollectingSession
from kvservice.protocol.reply import Reply
from kvservice.protocol.table import Args
from kvservice.state_machine.machine import Machine


class IndexedSession[Submission](CollectingSession[Submission]):
    """A session that knows at which log index the first command of a submission has run."""

    def __init__(
        self,
        machine: Machine,
        this_node: ThisNode,
        ids: UniqueIds,
        connections: Connections,
        address: str,
        created_s: float,
    ) -> None:
        super().__init__(ids.next_session_id(), address, str(this_node.config.grpc_addr.first), created_s)
        self.protocol = 3
        self.is_trusted = True
        self._this_node = this_node
        self._machine = machine
        self._connections = connections
        self._first_index = 0

    def deliver(self, replies: list[Reply]) -> None:
        """Note the index of a submission's first replies. Hot path."""
        if not self.collected:
            self._first_index = self.read_at_index
        self.read_at_index = 0
        super().deliver(replies)

    def index_of_completed(self, commands: list[Args], submitted_index: int) -> int:
        """Return the index for the submission that is completing. ``submitted_index`` was applied when it was made."""
        read_index, index = max(self._first_index, submitted_index), self._machine.index
        # A submission may run in parts, so a write can follow reads that have an index of their own.
        return index if index != read_index and any(map(self._this_node.table.may_write, commands)) else read_index
