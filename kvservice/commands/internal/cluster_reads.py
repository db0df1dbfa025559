"""Internal reads with which CLUSTER COUNTKEYSINSLOT and GETKEYSINSLOT, which are node commands, read the data.

Guarantees: they change nothing, and skip expired keys.
Leaves to the caller: checking the arguments (node/commands/cluster).
"""

from __future__ import annotations

from itertools import islice
from typing import Final

from kvservice.commands.base.declare import CommandGroup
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
    if not (expiries := db.expires[slot]):
        return len(db.values[slot])
    db.require_logged_expiries()
    return len(db.values[slot]) - expiries.count_due(db.clock.expired_ms)


@command.internal(KEYS_IN_SLOT, 3, "readonly")
def keys_in_slot(ctx: Context, args: Args) -> Reply:
    """Return up to a given number of unexpired keys of a slot."""
    db, slot = ctx.db, int(args[1])
    expiries = db.expiry_times(slot)
    live = (key for key in db.values[slot] if key not in expiries or not db.is_expired(expiries[key]))
    return list(islice(live, int(args[2])))
