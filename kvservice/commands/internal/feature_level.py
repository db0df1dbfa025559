"""The internal commands that record what all members support: a feature level, and a number of databases.

In the log: REDAN.NEEDS.NEWER.VERSION 2, REDAN.NEEDS.NEWER.VERSION.3 3, and so on. Each level has its own name, which
older releases do not know. An older release therefore stops at that entry and prints the name, instead of applying the
later entries differently. REDAN.DATABASES <count> sets state_machine/tables/databases.

Leaves to the caller: checking that every member supports the level and has the databases (cluster/feature_level).
"""

from __future__ import annotations

from typing import Final

from kvservice.commands.base.declare import CommandGroup
from kvservice.protocol.reply import OK, Reply
from kvservice.protocol.table import Args
from kvservice.state_machine.behaviour_levels import RETRIES_HAVE_AGES
from kvservice.state_machine.context import Context
from kvservice.state_machine.tables.databases import DatabaseCount
from kvservice.state_machine.tables.registry import FeatureLevel
from kvservice.state_machine.tables.retries import RetryTable
from kvservice.state_machine.tables.shards import ShardTable
from replication.feature_level import NEWEST_LEVEL, OLDEST_LEVEL

RAISE: Final = b"REDAN.NEEDS.NEWER.VERSION"
DATABASES: Final = b"REDAN.DATABASES"
FIRST_RAISED_LEVEL: Final = 2

command = CommandGroup()


def raising(level: int) -> Args:
    """Return the command that raises the feature level."""
    return [RAISE if level == FIRST_RAISED_LEVEL else b"%b.%d" % (RAISE, level), b"%d" % level]


def _raise_level(context: Context, args: Args) -> Reply:
    tables, level = context.tables, int(args[1])
    if tables.level < RETRIES_HAVE_AGES <= level and (
        context.request_ids.is_full or tables.of(ShardTable).plan is not None
    ):
        # Request ids may have been forgotten until now, here or by a shard that slots came from, without a record.
        tables.of(RetryTable).note_forgotten(context.clock.stamp_ms)
    tables.of(FeatureLevel).raise_to(level)
    return OK


# A single node runs it before it serves clients, hence "loading".
for _level in range(FIRST_RAISED_LEVEL, NEWEST_LEVEL + 1):
    command.internal(raising(_level)[0], 2, "write loading", level=OLDEST_LEVEL)(_raise_level)


# It follows the command that first raises the level, in the same entry.
@command.internal(DATABASES, 2, "write loading", level=OLDEST_LEVEL)
def _set_databases(context: Context, args: Args) -> Reply:
    context.tables.of(DatabaseCount).value = int(args[1])
    return OK
