"""Collects queued appends into one frame, and encodes their records.

Guarantees: an append is never split across frames. A frame takes appends until it has FRAME_SPLIT_BYTES.
Leaves to the caller: joining the parts, off the event loop if they are large, and the rest of the batch.
"""

from collections.abc import Sequence
from itertools import islice
from typing import Final, NamedTuple

from persistence.record import (
    FRAME_ALIGNMENT,
    KIND_ENTRY,
    PADDING,
    RECORD_HEADER,
    RECORD_HEADER_BYTES,
    WalRecord,
)

FRAME_SPLIT_BYTES: Final = 4 * 1024 * 1024
"""A few ms of writing, so that one frame of a large batch does not delay the rest for long."""

Append = tuple[Sequence[WalRecord], int]
"""Records that belong together, and the token that reports them done."""


class Gathered(NamedTuple):
    """The content of one frame: the number of appends, the encoded parts, the number of records, and the size.

    last_index: of the last entry once this is written. others: the records of other kinds, in order.
    """

    appends: int
    parts: list[bytes]
    records: int
    size: int
    last_index: int
    others: list[WalRecord]


def gather(batch: Sequence[Append], start: int, last_index: int) -> Gathered:
    """Fill one frame from ``batch[start:]``. ``last_index`` is the index of the preceding entry. Hot path."""
    parts: list[bytes] = []
    size = count = appends = 0
    others: list[WalRecord] = []
    pack = RECORD_HEADER.pack
    for records, _ in islice(batch, start, None):
        for record in records:
            kind, index, body = record
            parts.append(pack(kind, index, len(body)))
            parts.append(body)
            size += RECORD_HEADER_BYTES + len(body)
            if kind == KIND_ENTRY:
                last_index = index
            else:
                others.append(record)
        count += len(records)
        appends += 1
        if size >= FRAME_SPLIT_BYTES:
            break
    padding = -size % FRAME_ALIGNMENT
    if padding:
        parts.append(PADDING[padding])
    return Gathered(appends, parts, count, size + padding, last_index, others)
