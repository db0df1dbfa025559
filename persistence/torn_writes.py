"""Decides whether a crash can have left a frame that fails its checksum, and keeps the bytes that recovery cuts off.

A segment is filled with zeros and synced before it is used, and is never reused. So a crash only leaves zeros where
the frame should have other bytes, in two ways:
- A power failure loses any subset of the unsynced sectors.
- A write that is killed, or that fails, stops at any byte.
A frame that has no such zeros was written whole, may have been acknowledged, and is damaged.

Guarantees: each of these states counts as torn, also after a crash of the recovery that was zeroing it.
Leaves to the caller: frames that a later one records as durable. Without such a frame, damage still counts as torn if
    it zeroes a sector, or if the frame holds a sector of zeros or ends with a record whose body ends in zeros.
Reference: etcd's WAL decoder, which also looks for a sector of zeros.
"""

from collections.abc import Iterator, Sequence
from contextlib import suppress
from itertools import product
from pathlib import Path
from typing import Final, NamedTuple

from google_crc32c import value

from persistence.disk import Disk
from persistence.errors import DiskFailed
from persistence.record import (
    CONTROL_FRAME_BYTES,
    FRAME_ALIGNMENT,
    FRAME_HEADER,
    FRAME_HEADER_BYTES,
    KIND_COMMIT,
    RECORD_HEADER,
    RECORD_HEADER_BYTES,
    frame_crc,
)
from persistence.reserve import NO_SPACE
from persistence.segment import SegmentHeader, find_frames, last_nonzero

SECTOR_BYTES: Final = 512
"""The smallest unit that any disk writes whole. Larger units are multiples of it."""
KEPT_SUFFIX: Final = ".torn"
KEPT_FILES_MAX: Final = 8
"""Each can be as large as a segment, and nobody is asked to delete them."""

_ZEROS_AT_END_MAX: Final = RECORD_HEADER_BYTES + FRAME_ALIGNMENT - 2
"""The most zeros that a frame ends with because of its format: a record without a body, after its kind, and padding."""


class _Record(NamedTuple):
    kind: int
    index: int  # type: ignore[assignment]  # a log index; tuple.index is never needed
    start: int
    end: int


def can_be_torn(disk: Disk, handle: int, header: SegmentHeader, offset: int) -> bool:
    """Return whether the bytes from ``offset`` on, where no intact frame stands, may be cut. Raises `DiskFailed`."""
    end = last_nonzero(disk, handle, offset) or offset
    # So few bytes hold no entry and no vote, so it does not matter how they came about.
    if end - offset <= CONTROL_FRAME_BYTES:
        return True
    marker, length, previous_crc, crc, synced = FRAME_HEADER.unpack(disk.pread(handle, FRAME_HEADER_BYTES, offset))
    # Frames are aligned, so these two fields are always in one sector.
    if marker == length == 0:
        return True
    start = offset + FRAME_HEADER_BYTES
    if marker != header.key.marker or length % FRAME_ALIGNMENT or start + length > header.capacity:
        return False

    def is_intact(payload: bytes) -> bool:
        return frame_crc(header.key, payload, previous_crc, offset, synced) == int(crc)

    # A length that damage has made longer takes in zeros, as a tear does. But the checksum holds for the true one.
    if any(
        is_intact(disk.pread(handle, each - start, start)) for each in _likely_ends(disk, handle, header, start, end)
    ):
        return False
    payload = disk.pread(handle, length, start)
    written = payload.rstrip(b"\0")
    if length - len(written) > _ZEROS_AT_END_MAX or len(payload) < length:
        return True
    if _lacks_sector(disk.pread(handle, FRAME_HEADER_BYTES, offset) + written, offset):
        return True
    records = list(_records(payload))
    return _may_lack_end(payload, records) and not any(map(is_intact, _with_flipped_headers(payload, records)))


def _likely_ends(disk: Disk, handle: int, header: SegmentHeader, start: int, nonzero_end: int) -> Sequence[int]:
    """Return where a frame ends if it was written whole: at the next one, or soon after the last nonzero byte."""
    if following := next(find_frames(disk, handle, header, start), None):
        return [following.offset]
    return range(nonzero_end + -nonzero_end % FRAME_ALIGNMENT, nonzero_end + _ZEROS_AT_END_MAX + 1, FRAME_ALIGNMENT)


def _lacks_sector(content: bytes, offset: int) -> bool:
    zeros = bytes(SECTOR_BYTES)
    return any(content.startswith(zeros, start) for start in range(-offset % SECTOR_BYTES, len(content), SECTOR_BYTES))


def _records(payload: bytes) -> Iterator[_Record]:
    """Yield the records of a payload that may be damaged, up to the first that reaches into the zeros at its end."""
    position, written = 0, len(payload.rstrip(b"\0"))
    while position <= written and len(payload) - position >= RECORD_HEADER_BYTES:
        kind, index, length = RECORD_HEADER.unpack_from(payload, position)
        record = _Record(kind, index, position, position + RECORD_HEADER_BYTES + length)
        yield record
        position = record.end


def _may_lack_end(payload: bytes, records: list[_Record]) -> bool:
    """Return whether the zeros at the end can stand for other bytes. Most frames end in zeros that cannot."""
    written = len(payload.rstrip(b"\0"))
    if not records or not written < records[-1].end <= len(payload):
        return False
    last = records[-1]
    index_max = next((record.index for record in reversed(records) if record.kind != KIND_COMMIT), None)
    if last.kind != KIND_COMMIT or index_max is None or len(payload) - last.end >= RECORD_HEADER_BYTES:
        return True
    # Only high bytes of the index can be missing, and only if they leave it within the log.
    return last.index + (1 << 8 * (written - last.start - 1)) <= index_max


def _with_flipped_headers(payload: bytes, records: list[_Record]) -> Iterator[bytes]:
    """Yield the payload with each bit flipped that `_may_lack_end` relies on, and that a tear has left as it was."""
    written = len(payload.rstrip(b"\0"))
    for record in records[-3:]:
        for at, bit in product(range(record.start, min(written, record.start + RECORD_HEADER_BYTES)), range(8)):
            yield payload[:at] + bytes([payload[at] ^ 1 << bit]) + payload[at + 1 :]


def keep_aside(disk: Disk, segment: Path, offset: int, content: bytes) -> Path | None:
    """Copy bytes that are about to be cut to a durable file beside their segment; return None if the disk is full.

    Only the copies from the last places in the log are kept. Raises `DiskFailed`.
    """
    directory = segment.parent
    earlier = [name for name in disk.listdir(directory) if name.endswith(KEPT_SUFFIX)]
    for name in earlier[: 1 - KEPT_FILES_MAX]:
        disk.unlink(directory / name)
    # With the checksum in the name, what an interrupted cut has left does not replace the first copy.
    path = directory / f"{segment.stem}-{offset:08x}-{value(content):08x}{KEPT_SUFFIX}"
    try:
        handle = disk.open(path, "create")
        try:
            disk.pwritev(handle, (content,), 0)
            disk.fsync(handle)
        finally:
            disk.close(handle)
        disk.fsync_dir(directory)
    except DiskFailed as error:
        with suppress(DiskFailed):
            disk.unlink(path)
        if error.errno not in NO_SPACE:
            raise
        return None
    return path
