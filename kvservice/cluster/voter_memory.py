"""Keeps track of the smallest voter's memory, from which the default of ``maxmemory`` follows (node/memory_budget).

Members tell each other their limits in their status reports. A voter that is down counts with its last limit, because
it will have to hold all data when it returns. The leader also writes the limits into the log, for nodes that have had
no report since they started. Learners and removed voters do not count.

Leaves to the caller: calling ``check`` periodically.
"""

from __future__ import annotations

from typing import Final

from kvservice.cluster.members import Members
from kvservice.commands.internal.settings import VOTER_MEMORY
from kvservice.dispatch.internal_client import InternalClient
from kvservice.node.this_node import ThisNode
from kvservice.protocol.reply import Reply
from kvservice.state_machine.machine import Machine
from kvservice.state_machine.tables.held_replies import HeldReplies
from kvservice.state_machine.tables.voter_memory import VoterMemoryTable

HELD_BYTES_MIN: Final = 1024 * 1024
"""With more held replies, a single voter writes its limit too, because their room follows from it."""


class VoterMemory:
    """The voters' memory limits, as one node knows them."""

    def __init__(self, machine: Machine, this_node: ThisNode, client: InternalClient, members: Members) -> None:
        self._client = client
        self._node = this_node
        self._members = members
        self._table = machine.tables.of(VoterMemoryTable)
        self._held = machine.tables.of(HeldReplies)
        self._is_asked = False

    def check(self) -> None:
        """Follow a change of the voters or of their limits."""
        node, configuration = self._node, self._members.configuration
        voters = [name for name in configuration.members if configuration.is_voter(name)]
        limits = {name: limit_bytes for name in voters if (limit_bytes := self._limit_of(name))}
        smallest_bytes = min(limits.values(), default=0)
        if smallest_bytes != node.budget.smallest_voter_bytes:
            node.budget.smallest_voter_bytes = smallest_bytes
            node.config_changed(frozenset())
        is_needed = len(voters) > 1 or bool(self._table.limits) or self._held.size_bytes > HELD_BYTES_MIN
        is_due = is_needed and limits != self._table.limits
        if is_due and not self._is_asked and node.consensus.is_leader:
            self._is_asked = True
            words = [word for name, limit_bytes in limits.items() for word in (name.encode(), b"%d" % limit_bytes)]
            self._client.ask(0, [[VOTER_MEMORY, *words]], self._answered)

    def _limit_of(self, name: str) -> int:
        if name == self._members.name:
            return self._node.budget.hard_limit_bytes
        return self._node.members.memory_limit_of(name) or self._table.limits.get(name, 0)

    def _answered(self, _replies: list[Reply]) -> None:
        # If the entry was refused, the next check proposes it again.
        self._is_asked = False
