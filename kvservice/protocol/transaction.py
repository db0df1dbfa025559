"""What a caller has queued since MULTI.

Guarantees: ``bytes`` is what the arguments take, so that a queue without end is bounded like other input.
Leaves to the caller: who may queue what (dispatch/clients/multi).
"""

from __future__ import annotations

from kvservice.protocol.limits import ARGUMENT_OVERHEAD_BYTES
from kvservice.protocol.table import Args, Command


class Transaction:
    """The commands of one caller between MULTI and EXEC."""

    __slots__ = ("bytes", "commands", "is_spoilt", "rows")

    def __init__(self) -> None:
        self.rows: list[Command] = []
        """Row of each command."""
        self.commands: list[Args] = []
        self.bytes = 0
        self.is_spoilt = False
        """Whether a command could not be queued: EXEC runs nothing then."""

    def queue(self, row: Command, args: Args) -> None:
        """Add a command; hot."""
        self.rows.append(row)
        self.commands.append(args)
        self.bytes += sum(map(len, args)) + ARGUMENT_OVERHEAD_BYTES * len(args)

    def spoil(self) -> None:
        """Let EXEC run nothing; what was queued is not needed any more."""
        self.is_spoilt = True
        self.rows.clear()
        self.commands.clear()
        self.bytes = 0
