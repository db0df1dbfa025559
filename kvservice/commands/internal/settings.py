"""The internal commands that change cluster-wide settings, and what the default of ``maxmemory`` follows.

In the log: REDAN.SETTINGS <name> <value> … [XX]; an empty value unsets the setting, and XX skips the names that have no
value. REDAN.VOTER.MEMORY <name> <bytes> … replaces state_machine/tables/voter_memory.

Leaves to the caller: validating names and values (node/commands/config).
"""

from __future__ import annotations

from typing import Final

from kvservice.commands.base.declare import CommandGroup
from kvservice.commands.internal.shared_state import change_settings, check_is_home, note_change
from kvservice.protocol.auditing import Audit, State
from kvservice.protocol.reply import OK, Reply
from kvservice.protocol.table import Args
from kvservice.state_machine.behaviour_levels import SETTINGS_CAN_REPLACE_ONLY_STORED
from kvservice.state_machine.context import Context
from kvservice.state_machine.tables.cluster_settings import ClusterSettings
from kvservice.state_machine.tables.voter_memory import VoterMemoryTable

CHANGE: Final = b"REDAN.SETTINGS"
ONLY_STORED: Final = b"XX"
VOTER_MEMORY: Final = b"REDAN.VOTER.MEMORY"

command = CommandGroup()


@command.internal(CHANGE, -3, "write", audit=Audit(step_of=State.SETTINGS))
def _change(context: Context, args: Args) -> Reply:
    check_is_home(context)
    words = args[1:]
    if len(words) % 2 and words[-1] == ONLY_STORED and context.tables.level >= SETTINGS_CAN_REPLACE_ONLY_STORED:
        stored = context.tables.of(ClusterSettings).values
        pairs = zip(words[:-1:2], words[1::2], strict=True)
        words = [word for pair in pairs if pair[0].decode() in stored for word in pair]
    change_settings(context, words)
    note_change(context)
    return OK


@command.internal(VOTER_MEMORY, -3, "write")
def _set_voter_memory(context: Context, args: Args) -> Reply:
    limits = {name.decode(): int(limit) for name, limit in zip(args[1::2], args[2::2], strict=True)}
    context.tables.of(VoterMemoryTable).limits = limits
    return OK
