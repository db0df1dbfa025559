"""Estimates the size of a reply without encoding it.

Guarantees: nothing is copied, and replies may be nested to any depth. The estimate holds for RESP, protobuf and
MessagePack alike, and is never much too small.
Leaves to the caller: a ``LongReply``, whose size is unknown until it is built.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Final

from kvservice.protocol.bulk_strings import measured
from kvservice.protocol.reply import Reply

HEAD_BYTES: Final = 12
"""The estimated framing overhead of a string or an array."""
SHARED_BYTES_MIN: Final = 1024
"""Repeats of shorter strings are not detected; tracking them would cost about as much as it saves."""
SLICE_BYTES: Final = 128 * 1024
"""A larger reply is encoded in slices of about this size."""

size_of: Final[Callable[[Reply], int]] = measured
"""Returns the approximate encoded size of a reply. Hot path."""


def memory_of(reply: Reply) -> int:
    """Estimate the memory that an unencoded reply holds. Repeated values, as from MGET, are counted once."""
    return measured(reply, set())


def slices_of(replies: list[Reply]) -> Iterator[tuple[list[Reply], bool]]:
    """Yield runs of replies, and whether each run fits into a slice. A reply that does not fit is yielded alone."""
    at, count = 0, 16
    while at < len(replies):
        some = replies[at : at + count]
        size = size_of(some)
        if size <= SLICE_BYTES or len(some) == 1:
            at += len(some)
            yield some, size <= SLICE_BYTES
        # Elements tend to be similar in size, so aim the next run at three quarters of a slice.
        count = max(1, len(some) * SLICE_BYTES * 3 // (4 * size))
