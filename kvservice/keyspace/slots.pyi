"""Hash slots: maps a key to one of 16,384 slots. Background work groups the slots into 16 slot ranges."""

from collections.abc import Sequence
from typing import Any, Final

SLOTS: Final = 16384
NO_SLOT: Final = -1
"""Stands for the slot of a command without keys."""
SLOT_RANGES: Final = 16
SLOTS_PER_RANGE: Final[int]

def slot_of(key: bytes) -> int:
    """Return the hash slot of ``key``, 0..16383; only the part in the first ``{…}`` counts, unless that is empty."""

def key_in_slot(slot: int) -> bytes:
    """Return a key that hashes to a slot."""

def prefetch_keys(values: list[Any], expires: list[Any], keys: Sequence[bytes], first: int, step: int) -> None:
    """Load the first 64 of ``keys[first::step]``, with their values, into the processor's cache."""

def prefetched_value(values: dict[bytes, Any], key: bytes) -> Any:
    """Return the value that a prefetch of a key would load, or None. A test checks the layout of dicts with this."""
