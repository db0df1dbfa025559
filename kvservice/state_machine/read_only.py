"""Which commands get READONLY while an import follows a server (state_machine/tables/imports).

The check runs when a command runs, so a write is refused exactly if its place in the log is between the beginning and
the end of the import, whichever node has admitted it. ``Machine.call`` makes it, and ``Draft.write`` for scripts.
Compiled code leaves all commands to these two meanwhile (``SpecTable.usable_slots``).

Guarantees: a transaction or a write with a request id is refused as a whole, so its id can be used again later.
Pub/Sub, leases, locks, users and settings keep working.
"""

from __future__ import annotations

from kvservice.errors import ReadOnly, TransactionAborted
from kvservice.protocol.table import Args, CommandSpec, CommandTable
from kvservice.state_machine.tables.watched_keys import WatchTable


def check_read_only(table: CommandTable, watches: WatchTable, spec: CommandSpec, args: Args) -> None:
    """Raise the error for a command that would change data. A refused EXEC ends its watch, as any other does."""
    if not _changes_data(table, spec, args):
        return
    if not spec.name.startswith("redan.exec"):
        raise ReadOnly
    watches.forget([args[1]])
    raise TransactionAborted.because_of(ReadOnly())


def _changes_data(table: CommandTable, spec: CommandSpec, args: Args) -> bool:
    if spec.take_apart is None:
        return spec.changes_data
    if spec.name.startswith("redan.import.batch"):
        return False  # it checks that it belongs to the running import
    # The other wrapper is that of a request id.
    inside = [args[2:]] if spec.inside is None else spec.inside(args)
    return any(_changes_data(table, table.spec_for(command), command) for command in inside)
