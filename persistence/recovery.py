"""Crash recovery: classifies the end of the log, and repairs a torn tail, the only fault that may be repaired.

A power failure may keep any subset of the unsynced sectors. Damage may change any byte. Both appear as a checksum
mismatch, and confusing them either loses acknowledged writes or stops a healthy node. They can be told apart because
each frame records the offset up to which the log was durable when the frame was written (`synced`), and because a crash
leaves only zeros in place of a frame's bytes (`persistence.torn_writes`).

Guarantees:
- Bytes that were known to be durable are never cut. A fault in them raises `Damaged` with file, offset and remedy.
- What is cut is first copied to a file of its own, unless the disk is full.
- A cut is durable before the log is written again. If recovery itself crashes, running it again gives the same log.
- Once a log is open, everything found in it is durable. The tail is rewritten for that: after a failed fsync the page
  cache can hold bytes that the disk does not have, and reading alone would not notice.
Leaves to the caller: checking that the first segment reaches back to its snapshot, logging the report, and checking
the segments before the last, which `chain_frames` does while they are read for replay.

Order: names → frames of the last segment → tail decision → end of an interrupted switch → cut → leftovers.

Decision. X is the first offset of a segment where no intact frame continues the chain; "rest" is from X to the end of
the file. A file that is shorter than its capacity was truncated externally. The same rules apply to what remains, and
it is extended with zeros again.

The last segment:

    A  the frame before X is a seal, the rest is zeros                    clean end
    B  the frame before X is no seal, the rest is zeros                   end without shutdown, nothing torn
    C  the rest is not zeros, and none of D, E and O                      torn tail: cut, by zeros from X on
    D  a whole frame after X says that bytes after X were durable         Damaged
    E  a whole frame stands at X but continues another frame              Damaged: a tear leaves no whole frame
    F  the frame before X says that a segment follows, and the
       prepared segment is there and continues it                         the crash hit the switch: finish it
    G  as F, but there is no such prepared segment                        Damaged: the last segment is missing
    H  the file ends inside the header, and it is the first ever          nothing whole in it: started again, as C
    O  no crash can have left the frame at X as it is                     Damaged

The segments before it, and all together:

    I  a header fails its checksum, or has the wrong salt or number                     Damaged
    J  a number is missing or twice, first indexes decrease                             Damaged
    K  X is reached and the frame before it does not say that a segment follows         Damaged
    L  the next header continues another frame than the last one                        Damaged: outdated
    M  no segment, though the log was created before                                    Damaged: the log is missing
    N  no segment, and none is expected                                                 a new log

With `fsync = always` every frame records that all before it is durable. So only the very last frame can be torn, and
any other bad frame is case D. The last frame is covered as soon as another frame or a sync mark follows it, and
until then by case O.

Reference: the lettered cases are modelled on TigerBeetle's journal recovery, for a log of preallocated segments.
"""

from collections.abc import Iterator
from contextlib import suppress
from itertools import pairwise
from pathlib import Path
from typing import NamedTuple

from persistence.disk import Disk, write_zeros
from persistence.errors import Damaged, DiskFailed
from persistence.frame_index import FramePlace
from persistence.record import CONTROL_KIND_MIN, KIND_CONTINUED, KIND_ENTRY, KIND_SEAL, Frame, WalRecord, decode_records
from persistence.segment import (
    HEADER_BYTES,
    FrameReader,
    SegmentFile,
    SegmentHeader,
    find_frames,
    last_nonzero,
    list_segments,
    prepared_path,
    read_header,
)
from persistence.torn_writes import can_be_torn, keep_aside

REWRITE_SLICE_BYTES = 1024 * 1024


class TornTail(NamedTuple):
    """The range that is cut off: from offset up to the last nonzero byte. kept: the file with a copy of it."""

    file: Path
    offset: int
    length: int
    kept: Path | None = None


class Tail(NamedTuple):
    """The end of the last segment as found: the case letter, the offset where frames end, and their last checksum.

    newest: the newest record of each caller-defined kind except entries, including those carried in the header.
    """

    case: str
    offset: int
    crc: int
    synced: int
    last_kind: int | None
    last_index: int
    newest: dict[int, WalRecord]
    torn: TornTail | None


def checked_segments(directory: Path, disk: Disk) -> tuple[list[SegmentFile], list[Path]]:
    """List the segments and prepared files. Raises `Damaged` where the names alone show it (J)."""
    segments, prepared = list_segments(directory, disk)
    for earlier, later in pairwise(segments):
        if later.sequence == earlier.sequence:
            raise Damaged(str(later.path), 0, f"segment {later.sequence:016x} occurs twice")
        if later.sequence != earlier.sequence + 1:
            missing = later.sequence - earlier.sequence - 1
            raise Damaged(str(later.path), 0, f"{missing} segments are missing before this one")
    return segments, prepared


def open_segment(disk: Disk, segment: SegmentFile, salt: bytes | None) -> tuple[int, SegmentHeader]:
    """Open a segment for reading and check its header against its name (I). The caller closes the handle."""
    handle = disk.open(segment.path, "read")
    try:
        header = read_header(disk, handle, segment.path)
        if salt is not None and header.salt != salt:
            raise Damaged(str(segment.path), 0, "the segment belongs to another log: its salt differs")
        if (header.sequence, header.first_index) != (segment.sequence, segment.first_index):
            raise Damaged(
                str(segment.path),
                0,
                f"the header says segment {header.sequence:016x} from index {header.first_index}, the name does not",
            )
    except BaseException:
        disk.close(handle)
        raise
    return handle, header


def check_link(segment: SegmentFile, header: SegmentHeader, previous_crc: int) -> None:
    """Raise `Damaged` when a segment does not continue the frame that the one before ends with (L)."""
    if header.previous_crc != previous_crc:
        raise Damaged(
            str(segment.path),
            0,
            "it does not continue the previous segment: one of the two is outdated or was replaced",
        )


def records_of(path: Path, frame: Frame) -> list[WalRecord]:
    """Return the records of a frame. Raises `Damaged`."""
    try:
        return decode_records(frame.payload)
    except ValueError as error:
        raise Damaged(str(path), frame.offset, str(error)) from error


def chain_frames(
    disk: Disk,
    segment: SegmentFile,
    handle: int,
    header: SegmentHeader,
    *,
    last: bool,
    end: int | None = None,
    start: FramePlace | None = None,
) -> Iterator[Frame]:
    """Yield the frames of one segment, then raise `Damaged` when they do not end as they must (D, E, K, O).

    end: where the frames end, in bytes, when this process wrote them; otherwise the file decides. start: the place to
    begin at, when that is not the first frame.
    """
    reader = FrameReader(disk, handle, header, end)
    if start is not None:
        reader.offset, reader.crc = start.offset, start.crc
    kind: int | None = None
    for frame in reader:
        kind = frame.payload[0] if frame.payload else None
        yield frame
    # This process wrote the segment, so it knows the exact end, and a torn tail is impossible.
    if end is not None:
        if reader.offset != end:
            raise Damaged(
                str(segment.path), reader.offset, f"there is no intact frame here, but the log was written to {end}"
            )
    elif last:
        yield from _frames_written_meanwhile(disk, segment, handle, header, reader)
    # Case K: only the last segment can be torn, because a switch syncs the old one first.
    elif kind != KIND_CONTINUED:
        raise Damaged(
            str(segment.path), reader.offset, "no intact frame continues the log here, and a later segment exists"
        )


def _frames_written_meanwhile(
    disk: Disk, segment: SegmentFile, handle: int, header: SegmentHeader, reader: FrameReader
) -> Iterator[Frame]:
    """Check the end of the last segment. A running node may still be writing, so reread before reporting damage."""
    while True:
        stopped_at = reader.offset
        try:
            judge_rest(disk, handle, segment.path, header, reader)
            return
        except Damaged:
            yield from reader
            if reader.offset == stopped_at:
                raise


def judge_rest(disk: Disk, handle: int, path: Path, header: SegmentHeader, reader: FrameReader) -> TornTail | None:
    """Decide about the bytes after the last segment's last frame: None (A, B), torn (C), `Damaged` (D, E, O)."""
    offset = reader.offset
    # Case E: a torn write cannot produce an intact frame, so this one is stale or misplaced.
    if reader.broken_chain:
        raise Damaged(str(path), offset, "this frame is intact, but does not continue the previous one")
    end = last_nonzero(disk, handle, offset)
    if end is None:
        return None
    # Case D: a later frame that recorded this offset as durable proves damage. Later frames that did not are only the
    # surviving sectors of unsynced writes, and are cut with the rest (case C).
    for frame in find_frames(disk, handle, header, offset):
        if frame.synced > offset:
            raise Damaged(
                str(path),
                offset,
                f"there is no intact frame here, but the frame at offset {frame.offset} says that everything up to "
                f"{frame.synced} was durable",
            )
    if not can_be_torn(disk, handle, header, offset):
        raise Damaged(str(path), offset, "the last write is not intact, and a crash cannot have left it so")
    return TornTail(path, offset, end - offset)


def read_tail(disk: Disk, handle: int, path: Path, header: SegmentHeader) -> Tail:
    """Read the last segment and judge its end (A to E, O). Changes nothing. Raises `Damaged`, `DiskFailed`."""
    reader = FrameReader(disk, handle, header)
    newest = {record.kind: record for record in header.carried}
    last_index = header.first_index - 1
    last_kind: int | None = None
    for frame in reader:
        for record in records_of(path, frame):
            last_kind = record.kind
            if last_kind == KIND_ENTRY:
                last_index = record.index
            elif last_kind < CONTROL_KIND_MIN:
                newest[last_kind] = record
    # Case G, unless `read_end` finds the prepared segment and makes it case F.
    if last_kind == KIND_CONTINUED:
        return Tail("G", reader.offset, reader.crc, reader.synced, last_kind, last_index, newest, None)
    torn = judge_rest(disk, handle, path, header, reader)
    case = "C" if torn else "A" if last_kind == KIND_SEAL else "B"
    return Tail(case, reader.offset, reader.crc, reader.synced, last_kind, last_index, newest, torn)


class LogEnd(NamedTuple):
    """The segments and how the last of them ends. In case F that is the prepared one, under its prepared name.

    left: in case F the tail of the segment before it, whose last frame may be in the page cache only; else None.
    """

    segments: list[SegmentFile]
    header: SegmentHeader
    tail: Tail
    left: Tail | None


def read_end(directory: Path, disk: Disk, salt: bytes | None) -> LogEnd:
    """Find the segments and decide how the log ends.

    Changes nothing. Raises `Damaged`, `DiskFailed`; there must be a segment.
    """
    segments, prepared = checked_segments(directory, disk)
    last = segments[-1]
    header, tail = _read_closed(disk, last, salt)
    if tail.case != "G":
        return LogEnd(segments, header, tail, None)
    follower = SegmentFile(prepared_path(directory, last.sequence + 1), last.sequence + 1, tail.last_index + 1)
    if follower.path not in prepared:
        raise Damaged(
            str(last.path), tail.offset, f"segment {follower.sequence:016x}, which follows this one, is missing"
        )
    follower_header, follower_tail = _read_closed(disk, follower, salt)
    check_link(follower, follower_header, tail.crc)
    return LogEnd([*segments, follower], follower_header, follower_tail._replace(case="F"), tail)


def _read_closed(disk: Disk, segment: SegmentFile, salt: bytes | None) -> tuple[SegmentHeader, Tail]:
    handle, header = open_segment(disk, segment, salt)
    try:
        return header, read_tail(disk, handle, segment.path, header)
    finally:
        disk.close(handle)


def has_torn_first_header(disk: Disk, segments: list[SegmentFile]) -> bool:
    """Return whether the only segment is the first one and ends inside its header (H)."""
    if len(segments) != 1 or segments[0].sequence != 1:
        return False
    handle = disk.open(segments[0].path, "read")
    try:
        return disk.size(handle) < HEADER_BYTES
    finally:
        disk.close(handle)


def repair_tail(disk: Disk, handle: int, header: SegmentHeader, tail: Tail) -> TornTail | None:
    """Cut a torn tail and return it, extend the file to its capacity, and make the remaining frames durable."""
    torn = _cut(disk, handle, tail.torn) if tail.torn else None
    size = disk.size(handle)
    if size < header.capacity:
        write_zeros(disk, handle, size, header.capacity)
        disk.fdatasync(handle)
    rewrite_tail(disk, handle, tail)
    return torn


def _cut(disk: Disk, handle: int, torn: TornTail) -> TornTail:
    content = disk.pread(handle, torn.length, torn.offset)
    kept = keep_aside(disk, torn.file, torn.offset, content)
    end = torn.offset + torn.length
    write_zeros(disk, handle, torn.offset, end)
    try:
        disk.fdatasync(handle)
    except DiskFailed:
        # The zeros may be in the page cache only. The next start must cut again, or a later torn write would show the
        # old bytes, and count as damage.
        with suppress(DiskFailed):
            disk.pwritev(handle, (content[-1:],), end - 1)
        raise
    return torn._replace(kept=kept)


def rewrite_tail(disk: Disk, handle: int, tail: Tail) -> None:
    """Rewrite and sync the frames that no later frame records as durable. The module header says why."""
    for offset in range(tail.synced, tail.offset, REWRITE_SLICE_BYTES):
        count = min(REWRITE_SLICE_BYTES, tail.offset - offset)
        disk.pwritev(handle, (disk.pread(handle, count, offset),), offset)
    disk.fsync(handle)
