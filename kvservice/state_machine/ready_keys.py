"""When those who wait for keys are served: behind each command, EXEC or script of the log, and never within one.

What scripts have written is an entry of many commands, which ran before as a whole. Where somebody waits, the entry
begins with REDAN.TOGETHER, and its end is the end of the last script.

Guarantees: an entry that fills no key of those that are waited for pays one look a command.
Leaves to the caller: telling where commands begin and end (state_machine/machine).
"""

from __future__ import annotations

from kvservice.protocol.table import CommandTable
from kvservice.state_machine.context import Context
from kvservice.state_machine.digest import StateDigests
from kvservice.state_machine.tables.blocked_clients import BlockedClientTable
from replication.feature_level import CORRECTED_LEVEL


class ReadyKeys:
    """The order of one machine."""

    def __init__(self, context: Context, table: CommandTable, digests: StateDigests) -> None:
        self._context = context
        self._table = table
        self._digests = digests
        self.depth = 0
        """How many commands the one that runs now is a part of."""
        self.is_serving = False
        """Whether the command that runs now is that of a client who has waited."""
        self.waits = context.tables.of(BlockedClientTable)
        self.waits.on_use = self._tell_of_filled
        self.waits.is_order_shared = lambda: context.tables.level >= CORRECTED_LEVEL

    def _tell_of_filled(self) -> None:
        waits = self.waits if len(self.waits) else None
        for database in self._context.databases:
            database.blocked_clients = waits

    def begin_entry(self, stamp_ms: int) -> None:
        """End the waits whose time is over."""
        if self.waits.due_ms <= stamp_ms:
            self.waits.time_out(stamp_ms, self._context.once)

    def end_entry(self) -> None:
        """Serve those who wait for what scripts have filled, and end the waits that have lost their key."""
        if self.waits.are_together:
            self.waits.are_together = False
            self.serve()
        if self.waits.lost_keys:
            self._digests.answered(self.waits.end_lost(self._context, self._table.spec_for))

    def serve(self) -> None:
        """Serve those who wait for keys that were filled, if what has filled them is over."""
        if not self.depth and not self.waits.are_together:
            self.is_serving = True
            self._digests.answered(self.waits.serve(self._context, self._table.spec_for))
            self.is_serving = False
