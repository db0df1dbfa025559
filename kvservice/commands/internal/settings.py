"""The internal commands that change cluster-wide settings, and what the default of ``maxmemory`` follows.

In the log: REDAN.SETTINGS <name> <value> …; an empty value unsets the setting. REDAN.VOTER.MEMORY <name> <bytes> …
replaces state_machine/tables/voter_memory.

Leaves to the caller: validating names and values (node/commands/config).
"""

from __future__ import annotations

from typing import Final

from kvservice.commands.base.declare import CommandGroup
from kvservice.commands.internal.shared_state import change_settings, check_is_home, note_change
from kvservice.protocol.reply import OK, Reply
from kvservice.protocol.table import Args
from kvservice.state_machine.context import Context
from kvservice.state_machine.tables.voter_memory import VoterMemoryTable
from replication.feature_level import LEVEL_8

CHANGE: Final = b"REDAN.SETTINGS"
VOTER_MEMORY: Final = b"REDAN.VOTER.MEMORY"

command = CommandGroup()


@command.internal(CHANGE, -3, "write", level=2)
def _change(context: Context, args: Args) -> Reply:
    check_is_home(context)
    change_settings(context, args[1:])
    note_change(context)
    return OK


@command.internal(VOTER_MEMORY, -3, "write", level=LEVEL_8)
def _set_voter_memory(context: Context, args: Args) -> Reply:
    limits = {name.decode(): int(limit) for name, limit in zip(args[1::2], args[2::2], strict=True)}
    context.tables.of(VoterMemoryTable).limits = limits
    return OK
