"""The internal command with which CONFIG SET changes cluster-wide settings.

In the log: REDAN.SETTINGS <name> <value> …; an empty value unsets the setting.

Leaves to the caller: validating names and values (node/commands/config).
"""

from __future__ import annotations

from typing import Final

from kvservice.commands.base.declare import CommandGroup
from kvservice.commands.internal.shared_state import change_settings, check_is_home, note_change
from kvservice.protocol.reply import OK, Reply
from kvservice.protocol.table import Args
from kvservice.state_machine.context import Context

CHANGE: Final = b"REDAN.SETTINGS"

command = CommandGroup()


@command.internal(CHANGE, -3, "write", level=2)
def _change(context: Context, args: Args) -> Reply:
    check_is_home(context)
    change_settings(context, args[1:])
    note_change(context)
    return OK
