"""Collects queued appends into one frame, and encodes it. persistence/framing_compiled has the first two functions.

Guarantees: an append is never split across frames.
Leaves to the caller: encoding large frames off the event loop, and the rest of the batch.
"""

from collections.abc import Sequence
from itertools import groupby
from typing import Final

from persistence.record import (
    FRAME_ALIGNMENT,
    FRAME_HEADER,
    KIND_ENTRY,
    PADDING,
    RECORD_HEADER,
    RECORD_HEADER_BYTES,
    FrameKey,
    WalRecord,
    frame_crc,
    frame_crc_of_parts,
)

FRAME_SPLIT_BYTES: Final = 4 * 1024 * 1024
"""A few ms of writing, so that one frame of a large batch does not delay the rest for long."""
UNCOPIED_BYTES_MIN: Final = 8 * 1024 * 1024
"""A record of this size is written from where it is. Even the longest frame then has no more buffers than IOV_MAX."""

Append = tuple[Sequence[WalRecord], int]
"""Records that belong together, and the token that reports them done."""
Contents = tuple[int, int, list[WalRecord]]
"""A frame's number of records, the log's last index once it is written, and its records that are not entries."""


def gather(
    batch: Sequence[Append], start: int, last_index: int, split_bytes: int
) -> tuple[int, list[bytes], int, Contents]:
    """Take appends from ``batch[start:]`` until they have ``split_bytes``. ``last_index`` is of the preceding entry.

    Returns the position of the first append left, the parts of the frame's payload, their size, and the contents.
    """
    parts: list[bytes] = []
    others: list[WalRecord] = []
    size = count = 0
    end = start
    pack = RECORD_HEADER.pack
    while end < len(batch) and size < split_bytes:
        records, _ = batch[end]
        end += 1
        for record in records:
            kind, index, body = record.kind, record.index, record.body
            parts.append(pack(kind, index, len(body)))
            parts.append(body)
            size += RECORD_HEADER_BYTES + len(body)
            if kind == KIND_ENTRY:
                last_index = index
            else:
                others.append(record)
        count += len(records)
    padding = -size % FRAME_ALIGNMENT
    if padding:
        parts.append(PADDING[padding])
    return end, parts, size + padding, (count, last_index, others)


def encode_frame(
    key: FrameKey, parts: list[bytes], previous_crc: int, offset: int, synced: int
) -> tuple[bytes, bytes, int]:
    """Return the header, the payload and the checksum of a frame at ``offset``."""
    payload = b"".join(parts)
    crc = frame_crc(key, payload, previous_crc, offset, synced)
    return FRAME_HEADER.pack(key.marker, len(payload), previous_crc, crc, synced), payload, crc


def encode_long_frame(
    key: FrameKey, parts: list[bytes], previous_crc: int, offset: int, synced: int
) -> tuple[bytes, list[bytes], int]:
    """Like ``encode_frame``, but return the payload in a few buffers, so that its long records are not copied."""
    buffers = [b"".join(group) for _is_long, group in groupby(parts, lambda part: len(part) >= UNCOPIED_BYTES_MIN)]
    crc = frame_crc_of_parts(key, buffers, previous_crc, offset, synced)
    return FRAME_HEADER.pack(key.marker, sum(map(len, buffers)), previous_crc, crc, synced), buffers, crc
