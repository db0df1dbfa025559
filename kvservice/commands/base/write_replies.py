"""Limits what one write answers of a collection.

Every node builds and hashes the reply of a write, also when it replays its log. A reply takes up to ten times the
memory of the stored elements, so one short command could otherwise stop all nodes, and again at each start. And what a
write has removed is lost if its reply is too long for a gRPC message, or for the buffers of the node that passes it on.

Guarantees: the outcome depends only on replicated state. Below feature level 8 there is no limit.
Leaves to the caller: checking before anything has changed.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from typing import Final

from kvservice.errors import RequestError
from kvservice.keyspace.pausing import pieces
from kvservice.state_machine.behaviour_levels import WRITE_REPLIES_ARE_LIMITED
from kvservice.state_machine.context import Context

POPPED_MAX: Final = 1024 * 1024
REMOVED_BYTES_MAX: Final = 60 * 1024 * 1024
"""With a key and a header, this fits into the smallest default of ``grpc_max_message_bytes``."""
FRAMING_BYTES: Final = 12
SCORED_FRAMING_BYTES: Final = 40
"""What a reply needs around an element, and around a member with its score (protocol/reply_size)."""
ELEMENT_BYTES_MAX: Final = SCORED_FRAMING_BYTES + 20
"""What an element can take in a reply beyond its memory in a collection: its framing, and an integer's digits."""
ENTRIES_BYTES_MAX: Final = 128 * 1024 * 1024
"""The entries of one stream stay stored, so the reply has copies. It ends with the entry that exceeds this."""

type Removed = bytes | tuple[bytes, float] | None
"""An element, a member with its score, or a hash field that does not exist."""


def check_popped(ctx: Context, count: int) -> None:
    """Raise RequestError if one command may not remove and return so many elements."""
    if count > POPPED_MAX and ctx.tables.level >= WRITE_REPLIES_ARE_LIMITED:
        raise RequestError(f"one command pops at most {POPPED_MAX} elements; use a lower count")


def may_be_too_long(stored_bytes: int, count: int) -> bool:
    """Return whether so many elements of a collection of that size need ``check_removed``. Hot path.

    A single element has the limit of a value instead.
    """
    return count > 1 and stored_bytes + count * ELEMENT_BYTES_MAX > REMOVED_BYTES_MAX


def check_removed(ctx: Context, parts: Iterable[Sequence[Removed]]) -> None:
    """Raise RequestError if the elements that a command is about to remove are too long for one reply."""
    if ctx.tables.level < WRITE_REPLIES_ARE_LIMITED:
        return
    size_bytes = 0
    for part in parts:
        size_bytes += sum(map(_size_of, part))
        if size_bytes > REMOVED_BYTES_MAX:
            raise RequestError(f"one command removes and returns at most {REMOVED_BYTES_MAX} bytes; ask for less")


def _size_of(item: Removed) -> int:
    return len(item[0]) + SCORED_FRAMING_BYTES if isinstance(item, tuple) else len(item or b"") + FRAMING_BYTES


def check_removed_range(ctx: Context, read: Callable[[int, int], Sequence[Removed]], first: int, count: int) -> None:
    """Like ``check_removed``, for a range that ``read`` returns from its first position and its length."""
    check_removed(ctx, (read(piece[0], len(piece)) for piece in pieces(range(first, first + count))))


def is_full(ctx: Context, size_bytes: int) -> bool:
    """Return whether a reply with so many bytes of a stream's entries takes no further one."""
    return size_bytes > ENTRIES_BYTES_MAX and ctx.tables.level >= WRITE_REPLIES_ARE_LIMITED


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
