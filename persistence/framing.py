"""The sizes and parts of frames, and the encoding of long ones. persistence/framing_compiled builds all others.

Leaves to the caller: encoding large frames off the event loop, and the rest of the batch.
"""

from collections.abc import Sequence
from itertools import groupby
from typing import Final

from persistence.record import (
    FRAME_HEADER,
    FrameKey,
    WalRecord,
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


def encode_long_frame(
    key: FrameKey, parts: list[bytes], previous_crc: int, offset: int, synced: int
) -> tuple[bytes, list[bytes], int]:
    """Like ``encode_frame``, but return the payload in a few buffers, so that its long records are not copied."""
    buffers = [b"".join(group) for _is_long, group in groupby(parts, lambda part: len(part) >= UNCOPIED_BYTES_MIN)]
    crc = frame_crc_of_parts(key, buffers, previous_crc, offset, synced)
    return FRAME_HEADER.pack(key.marker, sum(map(len, buffers)), previous_crc, crc, synced), buffers, crc
