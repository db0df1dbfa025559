"""Decides when blocked clients are served: after each command, EXEC or script in the log, and never inside one.

The writes of scripts reach the log as an entry of many commands. If clients are blocked, that entry starts with
REDAN.TOGETHER, and they are served at the end of the entry.

Guarantees: if no key that a client waits for becomes ready, a command costs one check.
Leaves to the caller: reporting where commands and entries begin and end (state_machine/machine).
"""

from __future__ import annotations

from collections.abc import Callable, MutableSequence
from typing import Any

from kvservice.protocol.table import CommandTable
from kvservice.state_machine.behaviour_levels import BLOCKED_CLIENTS_HAVE_ONE_ORDER
from kvservice.state_machine.context import Context
from kvservice.state_machine.digest import StateDigests
from kvservice.state_machine.tables.blocked_clients import BlockedClientTable
from kvservice.state_machine.tables.shards import ShardTable


class ReadyKeys:
    """Serves the blocked clients of one machine."""

    def __init__(
        self,
        context: Context,
        table: CommandTable,
        digests: StateDigests,
        failures: MutableSequence[Any],
        term: Callable[[], int],
    ) -> None:
        # term: returns the term of the entry that is being applied.
        self._term = term
        self._failures = failures
        """``Machine.failures``. Errors of blocked clients are taken out, because each client's node counts them."""
        self._context = context
        self._table = table
        self._digests = digests
        self.depth = 0
        """How deeply the running command is nested in EXEC or TXN."""
        self.is_serving = False
        """Whether the running command is that of a blocked client."""
        self.waits = context.tables.of(BlockedClientTable)
        self.waits.on_use = self.waits.popped.on_use = self._attach_to_databases
        self.waits.is_order_shared = lambda: context.tables.level >= BLOCKED_CLIENTS_HAVE_ONE_ORDER
        self.waits.may_block = self._is_alone

    def _is_alone(self) -> bool:
        """Return whether an entry is being applied, and no transaction or script is running."""
        return self._context.applying and not self.depth and not self.waits.are_together

    def _attach_to_databases(self) -> None:
        waits = self.waits if len(self.waits) or self.waits.popped.origins else None
        for database in self._context.databases:
            database.blocked_clients = waits

    def begin_entry(self, stamp_ms: int) -> None:
        """Unblock the clients whose timeout has passed."""
        if self.waits.popped.receipts:
            self.waits.popped.drop_old_receipts(stamp_ms)
        if self.waits.due_ms <= stamp_ms:
            self.waits.time_out(stamp_ms, self._context.request_ids, self._context.tables.of(ShardTable).slot_for)

    def end_entry(self) -> None:
        """Serve the keys that scripts made ready, and unblock with an error the clients whose stream is gone."""
        if self.waits.are_together:
            self.waits.are_together = False
            self.serve()
        if self.waits.lost_keys:
            failed = len(self._failures)
            self._digests.answered(self.waits.end_lost(self._context, self._table.spec_for))
            del self._failures[failed:]

    def serve(self) -> None:
        """Serve the clients blocked on ready keys, unless a transaction or script is still running.

        Only an entry serves them. A command that runs while the entry is paused, such as PING, sees its ready keys too.
        """
        if self._is_alone():
            self.is_serving = True
            failed = len(self._failures)
            self._digests.answered(self.waits.serve(self._context, self._table.spec_for, self._term()))
            del self._failures[failed:]
            self.is_serving = False
