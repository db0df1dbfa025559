"""Lists what a database stores, for tests that look at all of it after every command."""

from __future__ import annotations

from kvservice.keyspace.database import EMPTY_SLOT, Database
from kvservice.keyspace.memory import slots_in_use
from kvservice.keyspace.slots import SLOTS, SLOTS_PER_RANGE
from kvservice.keyspace.values import Value


def stored_items(db: Database) -> list[tuple[bytes, Value]]:
    """Return all keys with their values, expired ones too. A Python loop over all slots would take far longer."""
    assert not EMPTY_SLOT
    return [
        item
        for slot_range in range(SLOTS // SLOTS_PER_RANGE)
        for slot in slots_in_use(db.values, slot_range, EMPTY_SLOT)
        for item in db.values[slot].items()
    ]
