"""The internal command that raises the cluster's feature level (replication/feature_level).

In the log: REDAN.NEEDS.NEWER.VERSION 2, REDAN.NEEDS.NEWER.VERSION.3 3, and so on. Each level has its own name, which
older releases do not know. An older release therefore stops at that entry and prints the name, instead of applying the
later entries differently.

Leaves to the caller: checking that every member supports the level (cluster/feature_level).
"""

from __future__ import annotations

from typing import Final

from kvservice.commands.base.declare import CommandGroup
from kvservice.protocol.reply import OK, Reply
from kvservice.protocol.table import Args
from kvservice.state_machine.context import Context
from kvservice.state_machine.tables.registry import FeatureLevel
from replication.feature_level import NEWEST_LEVEL

RAISE: Final = b"REDAN.NEEDS.NEWER.VERSION"
FIRST_RAISED_LEVEL: Final = 2

command = CommandGroup()


def raising(level: int) -> Args:
    """Return the command that raises the feature level."""
    return [RAISE if level == FIRST_RAISED_LEVEL else b"%b.%d" % (RAISE, level), b"%d" % level]


def _raise_level(context: Context, args: Args) -> Reply:
    context.tables.of(FeatureLevel).raise_to(int(args[1]))
    return OK


# A single node runs it before it serves clients, hence "loading".
for _level in range(FIRST_RAISED_LEVEL, NEWEST_LEVEL + 1):
    command.internal(raising(_level)[0], 2, "write loading", level=1)(_raise_level)
