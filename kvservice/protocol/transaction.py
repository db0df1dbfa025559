"""What a caller has queued since MULTI.

Guarantees: ``bytes`` is what the arguments take, so that a queue without end is bounded like other input.
Leaves to the caller: who may queue what (dispatch/clients/multi).
"""

from __future__ import annotations

from kvservice.protocol.limits import ARGUMENT_OVERHEAD_BYTES
from kvservice.protocol.table import Args, CommandSpec


class Transaction:
    """The commands of one caller between MULTI and EXEC."""

    __slots__ = ("bytes", "commands", "is_spoilt", "specs")

    def __init__(self) -> None:
        self.specs: list[CommandSpec] = []
        """Row of each command."""
        self.commands: list[Args] = []
        self.bytes = 0
        self.is_spoilt = False
        """Whether a command could not be queued: EXEC runs nothing then."""

    def queue(self, spec: CommandSpec, args: Args) -> None:
        """Add a command; hot."""
        self.specs.append(spec)
        self.commands.append(args)
        self.bytes += sum(map(len, args)) + ARGUMENT_OVERHEAD_BYTES * len(args)

    def spoil(self) -> None:
        """Let EXEC run nothing; what was queued is not needed any more."""
        self.is_spoilt = True
        self.specs.clear()
        self.commands.clear()
        self.bytes = 0
