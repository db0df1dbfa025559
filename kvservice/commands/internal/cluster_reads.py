"""Internal reads with which CLUSTER COUNTKEYSINSLOT and GETKEYSINSLOT, which are node commands, read the data.

Guarantees: they change nothing, and skip expired keys.
Leaves to the caller: checking the arguments (node/commands/cluster).
"""

from __future__ import annotations

from typing import Final

from kvservice.commands.base.declare import CommandGroup
from kvservice.keyspace.pausing import paced
from kvservice.protocol.reply import Reply
from kvservice.protocol.table import Args
from kvservice.state_machine.context import Context

COUNT_IN_SLOT: Final = b"REDAN.COUNTINSLOT"
KEYS_IN_SLOT: Final = b"REDAN.KEYSINSLOT"

command = CommandGroup()


@command.internal(COUNT_IN_SLOT, 2, "readonly")
def count_in_slot(ctx: Context, args: Args) -> Reply:
    """Return the number of unexpired keys in a slot of the database."""
    db, slot = ctx.db, int(args[1])
    if db.table.count_in_slot(slot, True):
        db.require_logged_expiries()
    return db.table.count_in_slot(slot) - db.table.count_due_in_slot(slot, db.clock.expired_ms)


@command.internal(KEYS_IN_SLOT, 3, "readonly")
def keys_in_slot(ctx: Context, args: Args) -> Reply:
    """Return up to a given number of unexpired keys of a slot."""
    db, wanted, seen = ctx.db, int(args[2]), 0
    live: list[Reply] = []
    for keys in paced(db.batches(int(args[1]))):
        if len(live) >= wanted:
            break
        seen += len(keys)
        ctx.expect(seen)
        live += db.live_among(keys)
    del live[wanted:]
    return live
