"""Limits what one write answers of a collection.

Every node builds and hashes the reply of a write, also when it replays its log. A reply takes up to ten times the
memory of the stored elements, so one short command could otherwise stop all nodes, and again at each start.

Guarantees: the outcome depends only on replicated state. Below feature level 8 there is no limit.
Leaves to the caller: checking before anything has changed.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from kvservice.errors import RequestError
from kvservice.state_machine.context import Context
from replication.feature_level import LEVEL_8

POPPED_MAX: Final = 1024 * 1024
ENTRIES_BYTES_MAX: Final = 128 * 1024 * 1024
"""The entries of one stream stay stored, so the reply has copies. It ends with the entry that exceeds this."""


def check_popped(ctx: Context, count: int) -> None:
    """Raise RequestError if one command may not remove and return so many elements."""
    if count > POPPED_MAX and ctx.tables.level >= LEVEL_8:
        raise RequestError(f"one command pops at most {POPPED_MAX} elements; use a lower count")


def is_full(ctx: Context, size_bytes: int) -> bool:
    """Return whether a reply with so many bytes of a stream's entries takes no further one."""
    return size_bytes > ENTRIES_BYTES_MAX and ctx.tables.level >= LEVEL_8


def fitting_count(ctx: Context, bodies: Iterable[bytes | None]) -> int | None:
    """Return how many of these stored entries one reply takes, or None if it takes all. A deleted entry is None."""
    size_bytes = 0
    for count, body in enumerate(bodies):
        if is_full(ctx, size_bytes):
            return count
        size_bytes += len(body or b"")
    return None


def too_many_entries(remedy: str) -> RequestError:
    """Return the error for a command whose reply does not take all entries, and cannot leave any out."""
    return RequestError(f"one command delivers at most {ENTRIES_BYTES_MAX} bytes of a stream; {remedy}")
