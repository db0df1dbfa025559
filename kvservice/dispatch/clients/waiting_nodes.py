"""Which nodes have clients that wait for entries. The leader tells them of each commit at once."""

from __future__ import annotations

from collections.abc import Sequence

from kvservice.state_machine.machine import Machine
from kvservice.state_machine.tables.blocked_clients import BlockedClientTable
from kvservice.state_machine.tables.subscriptions import Subscriptions
from kvservice.state_machine.tables.watched_keys import SEPARATOR


class WaitingNodes:
    """Reads the replicated tables of subscribers and blocked clients."""

    def __init__(self, machine: Machine) -> None:
        self._tables = machine.tables.of(Subscriptions), machine.tables.of(BlockedClientTable)

    def names(self) -> Sequence[str]:
        """Return the nodes that have subscribers or blocked clients, which any entry may be for. Hot path."""
        subscriptions, blocked = self._tables
        if not (subscriptions.lives or blocked.lives):
            return ()
        lives = [*blocked.lives, *filter(subscriptions.lives.get, subscriptions.lives)]
        return [life.partition(SEPARATOR)[0].decode(errors="replace") for life in lives]
