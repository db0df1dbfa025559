"""Hash slots: maps a key to one of 16,384 slots."""

from typing import Final

SLOTS: Final = 16384
NO_SLOT: Final = -1
"""Stands for the slot of a command without keys."""

def slot_of(key: bytes) -> int:
    """Return the hash slot of ``key``, 0..16383; only the part in the first ``{…}`` counts, unless that is empty."""

def key_in_slot(slot: int) -> bytes:
    """Return a key that hashes to a slot."""
