"""The internal command with which CONFIG SET changes cluster-wide settings.

In the log: REDAN.SETTINGS <name> <value> …; an empty value unsets the setting.

Leaves to the caller: validating names and values (node/commands/config).
"""

from __future__ import annotations

from typing import Final

from kvservice.commands.base.declare import CommandGroup
from kvservice.keyspace.events import NOTIFY
from kvservice.protocol.reply import OK, Reply
from kvservice.protocol.table import Args
from kvservice.state_machine.context import Context
from kvservice.state_machine.tables.cluster_settings import ClusterSettings
from kvservice.state_machine.tables.notifications import NotificationTable

CHANGE: Final = b"REDAN.SETTINGS"

command = CommandGroup()


@command.internal(CHANGE, -3, "write", level=2)
def _change(context: Context, args: Args) -> Reply:
    settings, listening = context.tables.of(ClusterSettings), context.tables.of(NotificationTable)
    settings.change(args[1:])
    letters = settings.values.get(NOTIFY, "")
    if letters != listening.letters:
        listening.notify(letters, context.clock.stamp_ms)
    return OK
