"""The internal read with which a plan finds out how much each slot holds.

    REDAN.SHARD.SIZES <first slot>    answers the keys and the bytes of that slot and of some that follow, alternating

Guarantees: a call measures at least one slot, and takes a few milliseconds at most. Expired keys count until they are
removed.
"""

from __future__ import annotations

from typing import Final

from kvservice.commands.base.declare import CommandGroup
from kvservice.keyspace.database import Database
from kvservice.keyspace.key_table import SLOT_PLACES
from kvservice.keyspace.slots import SLOTS
from kvservice.keyspace.values import key_cost
from kvservice.protocol.reply import Reply
from kvservice.protocol.table import Args
from kvservice.state_machine.context import Context

SIZES: Final = b"REDAN.SHARD.SIZES"
KEYS_MAX: Final = 4_000
SLOTS_MAX: Final = 2_048
"""A call ends with the slot that reaches one of these limits: after about a millisecond."""
MEASURED_KEYS_MAX: Final = 2_000
"""The size of a slot with more keys is estimated from so many."""

command = CommandGroup()


@command.internal(SIZES, 2, "readonly")
def _sizes(context: Context, args: Args) -> Reply:
    first = int(args[1])
    databases = [database for database in context.databases if database.key_count]
    sizes: list[Reply] = []
    keys_left = KEYS_MAX
    for slot in range(first, min(first + SLOTS_MAX, SLOTS)):
        keys = sum([database.table.count_in_slot(slot) for database in databases])
        sizes += keys, sum([slot_bytes(database, slot) for database in databases]) if keys else 0
        if (keys_left := keys_left - keys) <= 0:
            break
    return sizes


def slot_bytes(database: Database, slot: int) -> int:
    """Return the memory of the keys and values in a slot; for a slot with many keys, an estimate."""
    table, first = database.table, slot * SLOT_PLACES
    keys = table.keys_in(first, table.advance(first, first + SLOT_PLACES, MEASURED_KEYS_MAX))
    size_bytes = sum(map(key_cost, keys)) + sum(map(table.cost_at, keys))
    return size_bytes * table.count_in_slot(slot) // max(1, len(keys))
