"""What the leader puts into the log because leases have passed: their names, so that every node forgets them at once.

Guarantees: a lease that has passed is in the log some ms later. Many that pass together go some at a time, an entry for
each slice. A node without leases does nothing, and one with leases looks when the first of them may end.
Leaves to the caller: nothing.
"""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Final

from kvservice.commands.internal.leases import PASSED
from kvservice.protocol.reply import ErrorReply, Reply
from kvservice.state_machine.tables.blocked_clients import NEVER_MS
from kvservice.state_machine.tables.leases import LeaseTable

if TYPE_CHECKING:
    from kvservice.dispatch.service import Service

LOOK_MS: Final = 10
"""The shortest pause between two looks, of which each may find that the first leases were kept alive."""
RETRY_MS: Final = 100
"""The pause after the log did not take what was found."""


class LeaseExpiry:
    """Those of one node, while it leads."""

    def __init__(self, service: Service) -> None:
        self._service = service
        self._table = service.machine.tables.of(LeaseTable)
        self._table.on_due = self._arm
        self._armed_ms = NEVER_MS
        """When the next look is due."""
        self._is_asked = False
        """Whether an entry is on its way."""
        service.on_switched.add(self._arm)

    def _arm(self, pause_ms: int = LOOK_MS) -> None:
        """Look when the first lease may have passed."""
        service = self._service
        if self._is_asked or self._table.due_ms >= self._armed_ms or not service.node.is_leader:
            return
        now_ms = service.runner.wall_clock_ms()
        self._armed_ms = due_ms = max(self._table.due_ms, now_ms + pause_ms)
        service.after((due_ms - now_ms) / 1000, partial(self._look, due_ms))

    def _look(self, due_ms: int) -> None:
        if due_ms != self._armed_ms:
            return
        self._armed_ms = NEVER_MS
        service = self._service
        numbers = self._table.passed(service.runner.wall_clock_ms()) if service.node.is_leader else []
        if numbers:
            self._is_asked = True
            service.ask(0, [[PASSED, *(b"%d" % number for number in numbers)]], self._answered)
        else:
            self._arm()

    def _answered(self, replies: list[Reply]) -> None:
        self._is_asked = False
        self._arm(RETRY_MS if isinstance(replies[0], ErrorReply) else LOOK_MS)
