"""Internal commands for backups and restores (kvservice/backup).

In the log:

    REDAN.BACKUP.BEGIN                                       changes nothing, and answers the index of its entry
    REDAN.BACKUP <target> <snapshot index> <bytes> <index>   records a backup (state_machine/tables/backups)
    REDAN.BACKUP.PRUNED <target> <snapshot index>            drops the records of the target's earlier snapshots
    REDAN.RESTORED                                           starts a restored cluster: drops the clients, the
                                                             backup records and the key versions of the old one
"""

from __future__ import annotations

from typing import Final

from kvservice.commands.base.declare import CommandGroup
from kvservice.protocol.reply import OK, Reply
from kvservice.protocol.table import Args
from kvservice.state_machine.context import Context
from kvservice.state_machine.tables.backups import BackupTable
from kvservice.state_machine.tables.blocked_clients import BlockedClientTable
from kvservice.state_machine.tables.imports import ImportTable
from kvservice.state_machine.tables.subscriptions import Subscriptions
from kvservice.state_machine.tables.versions import VersionTable
from kvservice.state_machine.tables.watched_keys import WatchTable

BEGIN: Final = b"REDAN.BACKUP.BEGIN"
RECORD: Final = b"REDAN.BACKUP"
PRUNED: Final = b"REDAN.BACKUP.PRUNED"
RESTORED: Final = b"REDAN.RESTORED"

command = CommandGroup()


@command.internal(BEGIN, 1, "write")
def _begin(context: Context, _args: Args) -> Reply:
    return context.index


@command.internal(RECORD, 5, "write")
def _record(context: Context, args: Args) -> Reply:
    snapshot_index, size_bytes, log_index = map(int, args[2:])
    context.tables.of(BackupTable).note(args[1].decode(), snapshot_index, size_bytes, log_index, context.clock.now_ms)
    return OK


@command.internal(PRUNED, 3, "write")
def _pruned(context: Context, args: Args) -> Reply:
    context.tables.of(BackupTable).drop_before(args[1].decode(), int(args[2]))
    return OK


@command.internal(RESTORED, 1, "write")
def _restored(context: Context, _args: Args) -> Reply:
    tables = context.tables
    # A BLPOP that waited in the old cluster would take the first element that is pushed in the new one.
    tables.of(BlockedClientTable).take(BlockedClientTable())
    tables.of(WatchTable).take(WatchTable())
    tables.of(Subscriptions).take(Subscriptions())
    tables.of(BackupTable).take(BackupTable())
    # Clients of the old cluster may have seen greater versions than those of the backup.
    tables.of(VersionTable).forget_all()
    # The data of an unfinished import stays marked as such. Its process may be further on, and must not continue here.
    if (running := tables.of(ImportTable).running) is not None:
        tables.of(ImportTable).set(running._replace(importer=b""))
    return OK
