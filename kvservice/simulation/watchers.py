"""Simulated clients that watch keys: each follows the history of changes at one node, and goes on at another.

All who watch find the same change behind a change, with the same place in the log, wherever they look: none is missing
and none comes twice. Who looks for changes that a node has dropped, or never had, begins anew.

Leaves to the caller: sending changes (kvservice.grpc.watching has its own tests); that somebody changes keys.
"""

from __future__ import annotations

from collections.abc import Callable
from random import Random
from typing import Final

from kvservice.commands.internal.notifications import WATCH
from kvservice.simulation.clients import Client, ClientSession, Door, Plan
from kvservice.simulation.clock import VirtualClock
from kvservice.simulation.ledger import Ledger
from kvservice.simulation.rules import RuleBroken
from kvservice.state_machine.tables.history import Change, Position

READ_MAX: Final = 20
"""So many changes are read at once, so that nodes are left in the middle of things."""


class Trail:
    """What came behind what, as anybody has seen it."""

    def __init__(self) -> None:
        self._next: dict[Position, Change] = {}

    def see(self, who: str, before: Position, change: Change) -> None:
        """Note a change that came behind another one. Raise RuleBroken."""
        if change.position <= before:
            raise RuleBroken("each change once, in order", f"{who} sees {change} behind {before}")
        if (known := self._next.setdefault(before, change)) != change:
            raise RuleBroken("one history of changes", f"{who} sees {change} behind {before}, others {known}")


class KeyWatcher(Client):
    """Watches all keys."""

    trail: Trail
    seen: int = 0
    """Changes in all."""
    _told: ClientSession | None = None
    """The session in which it has said that it watches."""
    _next: Position = (0, 0)
    _last: Position | None = None
    """Place of the last change that it saw; None where it began anew."""

    def _plan(self) -> Plan:
        if self.is_closing or self._session is None or self._door is None:
            return []
        if self._told is not self._session:
            self._told = self._session
            self._session.is_trusted = True
            return [(None, [WATCH])]
        self._look(self._door)
        if self._random.random() < 0.1:
            self._leave()
        return []

    def _look(self, door: Door) -> None:
        """Read on at a node."""
        first, changes = door.changes_since(self._next, READ_MAX)
        if first > self._next:
            self._next, self._last = first, None
            return
        for change in changes:
            if self._last is not None:
                self.trail.see(self.name, self._last, change)
            self._last = change.position
            self._next = (self._last[0], self._last[1] + 1)
            self.seen += 1


def watching_clients(
    count: int, seed: int, clock: VirtualClock, ledger: Ledger, doors: Callable[[], list[Door]], pause_us: int
) -> list[Client]:
    """Return so many that watch."""
    trail = Trail()
    watchers = [KeyWatcher(f"w{at}", clock, Random(f"{seed} w{at}"), ledger, doors, pause_us) for at in range(count)]
    for watcher in watchers:
        watcher.trail = trail
    return [*watchers]


def changes_seen(clients: list[Client]) -> int:
    """Return how many changes were seen in all."""
    return sum(client.seen for client in clients if isinstance(client, KeyWatcher))
