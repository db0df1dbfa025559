"""The commands that a client has queued since MULTI.

Guarantees: ``bytes`` is the memory of the commands, so that the queue can be limited like other input.
Leaves to the caller: deciding which commands may be queued (dispatch/clients/multi).
"""

from __future__ import annotations

from typing import Final

from kvservice.protocol.limits import ARGUMENT_OVERHEAD_BYTES
from kvservice.protocol.table import Args, CommandSpec

COMMAND_BYTES: Final = 72
"""The list that holds the arguments of a command, and its two places in the queue."""


class Transaction:
    """The commands of one caller between MULTI and EXEC."""

    __slots__ = ("bytes", "commands", "dropped_count", "is_aborted", "specs")

    def __init__(self) -> None:
        self.specs: list[CommandSpec] = []
        """The spec of each command."""
        self.commands: list[Args] = []
        self.bytes = 0
        self.is_aborted = False
        """Whether a command could not be queued, in which case EXEC aborts."""
        self.dropped_count = 0
        """How many commands had been queued by then, for CLIENT LIST."""

    def queue(self, spec: CommandSpec, args: Args) -> None:
        """Add a command. Hot path."""
        self.specs.append(spec)
        self.commands.append(args)
        self.bytes += sum(map(len, args)) + ARGUMENT_OVERHEAD_BYTES * len(args) + COMMAND_BYTES

    def abort(self) -> None:
        """Mark the transaction so that EXEC aborts, and drop the queued commands."""
        self.is_aborted = True
        self.dropped_count += len(self.commands)
        self.specs.clear()
        self.commands.clear()
        self.bytes = 0
