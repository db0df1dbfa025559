"""Write frames into the active segment, and switch to the next one when it is full. No threads here.

Guarantees:
- `write` returns after all its records are durable (`fsync = always`) or written (`interval`, `os`), in order.
- The records of one append are in one frame, so they survive a crash together or not at all.
- At every moment of a switch a crash leaves a log that recovery reads to the last durable frame.
Leaves to the caller: one thread at a time, and stopping after the first `DiskFailed`.

Order of a switch, each step durable before the next:
1. the header of the next segment, with the checksum of the frame that step 2 writes, in the prepared file;
2. a frame that says "continued", the last of the old segment;
3. the prepared file is renamed.
A crash after 2 finds the prepared file and finishes with 3 (case F in `persistence.recovery`). So a deleted last
segment can be distinguished from an interrupted switch.

Sizes: the first segment has 1 MiB, each next one twice as much, up to segment_bytes, so that a small log starts in a
few ms and a large one switches rarely. A frame that does not fit gets a segment of its own size.
"""

from collections.abc import Callable, Sequence
from contextlib import suppress
from pathlib import Path
from threading import Lock
from time import perf_counter
from typing import Literal, NamedTuple

from persistence.disk import Disk, write_zeros
from persistence.errors import Damaged, DiskFailed
from persistence.frame_index import STEP_BYTES, FrameIndex, FramePlace
from persistence.framing import FRAME_SPLIT_BYTES, Append, Contents, encode_long_frame
from persistence.framing_compiled import encode_frame, gather
from persistence.record import (
    CONTROL_FRAME_BYTES,
    FRAME_HEADER_BYTES,
    KIND_CONTINUED,
    KIND_ENTRY,
    KIND_SEAL,
    KIND_SYNC_MARK,
    PAYLOAD_BYTES_MAX,
    FrameKey,
    WalRecord,
    encode_control,
    encode_records,
    frame_key,
    padded,
)
from persistence.recovery import TornTail, has_torn_first_header, read_end, repair_tail, rewrite_tail
from persistence.segment import (
    HEADER_BYTES,
    SegmentFile,
    encode_header,
    header_crc,
    list_segments,
    prepared_path,
    segment_path,
)
from persistence.segment_preparer import PreparedSegment, prepare_segment
from persistence.wal_stats import WalStats
from persistence.write_slot import FrameWrite

__all__ = [
    "Append",
    "FsyncMode",
    "LogWriter",
    "WalOptions",
    "WalReport",
    "WalStats",
]

FsyncMode = Literal["always", "interval", "os"]

SALT_BYTES = 8
PAGE_BYTES = 4096
SEGMENT_BYTES_MIN = 64 * 1024
FIRST_SEGMENT_BYTES = 1024 * 1024
FRAME_AT_ONCE_BYTES_MAX = 1024 * 1024
"""Larger frames are not built on the event loop: copying and checksumming this much takes 0.2 ms."""
CONTROL_ROOM_BYTES = 3 * CONTROL_FRAME_BYTES
"""Space reserved after the last data frame, for a sync mark, a seal and the frame of a segment switch."""
FRAME_ROOM_BYTES = FRAME_HEADER_BYTES + CONTROL_ROOM_BYTES
"""What must be free in a segment beside the payload of a frame."""


class WalOptions(NamedTuple):
    """How the log is written. Sizes in bytes, times in ms."""

    fsync: FsyncMode = "always"
    fsync_interval_ms: int = 1000
    segment_bytes: int = 16 * 1024 * 1024
    idle_mark_ms: int = 200


class WalReport(NamedTuple):
    """What was found when the log was opened. case: see `persistence.recovery`. last_index: of the last entry.

    sync_calls: the names of the system calls that make a frame durable.
    """

    case: str
    segments: int
    first_index: int
    last_index: int
    bytes_on_disk: int
    torn: TornTail | None
    sync_calls: str

    @property
    def created(self) -> bool:
        """Whether there was no log before."""
        return self.case == "N"


class LogWriter:
    """The write end of the log, and the list of its segments.

    offset: where the next frame goes in the active segment, a multiple of 8; all before it is written.
    synced: up to where the active segment is durable, never more than offset.
    last_index: index of the newest entry. newest: the newest record of each kind that is not an entry.
    segments, sizes, places: the files of the log, their lengths in bytes by sequence, where a reader may start in them;
    `files_lock` guards all three.
    """

    def __init__(self, directory: Path, disk: Disk, options: WalOptions, salt: bytes) -> None:
        self.directory = directory
        self.options = options
        self.stats = WalStats()
        self.segments: list[SegmentFile] = []
        self.sizes: dict[int, int] = {}
        self.places = FrameIndex()
        self.files_lock = Lock()
        self.offset = 0
        self.synced = 0
        self.last_index = 0
        self.newest: dict[int, WalRecord] = {}
        self.take_prepared: Callable[[int, int], PreparedSegment] = self._prepare_now
        self.replace_full: Callable[[int, int], object] = lambda handle, _sequence: disk.close(handle)
        """Closes a full segment's file, and may reuse its descriptor for the segment with the given sequence."""
        self.wait_for_space: Callable[[], bool] = bool
        """Pauses when a segment cannot grow on a full disk, and returns whether to try again."""
        self._disk = disk
        self._salt = salt
        self._always = options.fsync == "always"
        self._handle = -1
        self._sequence = 0
        self._key = FrameKey(0, 0)
        self._crc = 0
        self._capacity = 0
        self._last_kind: int | None = None
        self._under_way: tuple[Contents, int, int] | None = None
        """The contents, payload size and checksum of the frame that is built but not yet written."""
        self._dropped = 0
        """Sequence of the last segment that ``drop_cached`` has dropped."""

    @classmethod
    def open(
        cls, directory: Path, disk: Disk, options: WalOptions, salt: bytes, *, must_exist: bool
    ) -> tuple[LogWriter, WalReport]:
        """Recover the log of a directory, or begin one. Raises `Damaged`, `DataDirIncompatible`, `DiskFailed`."""
        if options.segment_bytes < SEGMENT_BYTES_MIN:
            raise ValueError(f"segment_bytes must be at least {SEGMENT_BYTES_MIN}")
        if len(salt) != SALT_BYTES:
            raise ValueError(f"the salt must have {SALT_BYTES} bytes")
        disk.make_dirs(directory)
        writer = cls(directory, disk, options, salt)
        segments, prepared = list_segments(directory, disk)
        if not segments and must_exist:
            raise Damaged(str(directory), 0, "the log is missing: there is no segment, though entries were written")
        if not segments:
            case, torn = "N", None
        elif has_torn_first_header(disk, segments):
            case, torn = "H", TornTail(segments[0].path, 0, 0)
        else:
            case, torn = writer._continue()
        # Prepared files are leftovers, except for the one that case F has just renamed into place.
        for path in prepared:
            if case != "F" or path != prepared_path(directory, writer.segments[-1].sequence):
                disk.unlink(path)
        if case in "NH":
            writer._begin()
        writer.stats.base_bytes = writer.stats.bytes_on_disk
        report = WalReport(
            case,
            len(writer.segments),
            writer.segments[0].first_index,
            writer.last_index,
            writer.stats.bytes_on_disk,
            torn,
            disk.choose_sync(directory),
        )
        return writer, report

    def _begin(self) -> None:
        """Make the first segment of a new log."""
        prepared = self._prepare_now(1, min(FIRST_SEGMENT_BYTES, self.options.segment_bytes))
        header = encode_header(self._salt, 1, 1, prepared.capacity, 0, ())
        self._disk.pwritev(prepared.handle, (header,), 0)
        self._disk.fsync(prepared.handle)
        self._publish(prepared, SegmentFile(segment_path(self.directory, 1, 1), 1, 1), header)
        self._disk.fsync_dir(self.directory.parent)

    def _continue(self) -> tuple[str, TornTail | None]:
        """Read the end of the log, repair it, and resume writing there. Returns the case and the torn tail, if any."""
        disk = self._disk
        segments, header, tail, left = read_end(self.directory, disk, self._salt)
        if left is not None:
            # Case F. Keep the order of a switch: the old segment's end is durable before the new one is renamed.
            handle = disk.open(segments[-2].path, "write")
            rewrite_tail(disk, handle, left)
            disk.close(handle)
            path = segment_path(self.directory, header.sequence, header.first_index)
            disk.rename(segments[-1].path, path)
            segments[-1] = segments[-1]._replace(path=path)
        # Sync even if nothing was renamed now: a rename just before the crash may be in the page cache only.
        disk.fsync_dir(self.directory)
        for segment in segments[:-1]:
            handle = disk.open(segment.path, "read")
            self.sizes[segment.sequence] = disk.size(handle)
            disk.close(handle)
        handle = disk.open(segments[-1].path, "write")
        torn = repair_tail(disk, handle, header, tail)
        self.sizes[header.sequence] = disk.size(handle)
        self.segments = segments
        self.last_index = tail.last_index
        self.newest = tail.newest
        self._activate(handle, header.sequence, header.capacity, tail.offset, tail.crc)
        self._last_kind = tail.last_kind
        return tail.case, torn

    def write(self, batch: Sequence[Append]) -> None:
        """Write the records of a batch as one frame, or as several where they are large; waits for the disk."""
        done = 0
        while done < len(batch):
            done, parts, size, contents = gather(batch, done, self.last_index, FRAME_SPLIT_BYTES)
            if parts:
                total = FRAME_HEADER_BYTES + size
                assert total <= PAYLOAD_BYTES_MAX, "an append of 4 GiB: the caller bounds its batches"
                if self.offset + total + CONTROL_ROOM_BYTES > self._capacity:
                    self._switch(total)
                self._note_place()
                header, buffers, crc = encode_long_frame(self._key, parts, self._crc, self.offset, self.synced)
                self._under_way = contents, size, crc
                write = self._disk.pwritev_durable if self._always else self._disk.pwritev
                started = perf_counter()
                write(self._handle, (header, *buffers), self.offset)
                self.frame_written(perf_counter() - started)
                if done < len(batch):
                    self.stats.count_step()

    def frame_of(self, batch: Sequence[Append]) -> FrameWrite | None:
        """Build a batch's frame without writing it. The caller writes it, then calls `frame_written`. Hot path.

        Never blocks. Returns None if `write` is needed: the batch is empty or large, or needs the next segment.
        """
        _, parts, size, contents = gather(batch, 0, self.last_index, FRAME_SPLIT_BYTES)
        if not 0 < size <= FRAME_AT_ONCE_BYTES_MAX or self.offset + size + FRAME_ROOM_BYTES > self._capacity:
            return None
        self._note_place()
        header, payload, crc = encode_frame(self._key, parts, self._crc, self.offset, self.synced)
        self._under_way = contents, size, crc
        return FrameWrite(self._handle, header, payload, self.offset, self._always)

    def _note_place(self) -> None:
        """Add the frame that is written next to the index, if that wants it."""
        offset = self.offset
        if offset >= STEP_BYTES and self.places.wants(self._sequence, offset):
            with self.files_lock:
                self.places.note(FramePlace(self._sequence, offset, self._crc, self.last_index))

    def frame_written(self, seconds: float) -> None:
        """Advance past the frame that was built last, now that it is written (and synced, if required). Hot path."""
        assert self._under_way is not None, "no frame was made"
        (count, last_index, others), size, self._crc = self._under_way
        self._under_way = None
        total = FRAME_HEADER_BYTES + size
        self.offset += total
        stats = self.stats
        if self._always:
            stats.count_sync(seconds)
            self.synced = self.offset
        stats.frames += 1
        stats.records += count
        stats.appended_bytes += total
        # Only after the write: the next segment's header must not refer to records that a crash may still lose.
        self.last_index = last_index
        for record in others:
            self.newest[record.kind] = record
        self._last_kind = KIND_ENTRY

    def sync(self) -> None:
        """Make everything written so far durable."""
        if self.synced < self.offset:
            started = perf_counter()
            self._disk.fdatasync(self._handle)
            self.stats.count_sync(perf_counter() - started)
            self.synced = self.offset

    @property
    def wants_mark(self) -> bool:
        """Whether frames were written that no later frame covers."""
        return self._last_kind == KIND_ENTRY

    def mark(self) -> None:
        """Write a sync mark on an idle log, so that damage to the last frame is not mistaken for a torn write."""
        if self.wants_mark:
            self._write_control(KIND_SYNC_MARK)

    def seal(self) -> None:
        """Sync, and write a frame that records a clean shutdown. Writing may continue after a seal."""
        if self._last_kind != KIND_SEAL:
            self._write_control(KIND_SEAL)
        self.sync()

    def close(self) -> None:
        """Close the active segment, as it is."""
        if self._handle >= 0:
            handle, self._handle = self._handle, -1
            self._disk.close(handle)

    def _write_control(self, kind: int) -> None:
        self.sync()
        header, payload, self._crc = self._control_frame(kind)
        started = perf_counter()
        self._disk.pwritev_durable(self._handle, (header, payload), self.offset)
        self.stats.count_sync(perf_counter() - started)
        self.offset += CONTROL_FRAME_BYTES
        self.synced = self.offset
        self.stats.appended_bytes += CONTROL_FRAME_BYTES
        self._last_kind = kind
        assert self.offset <= self._capacity, "the room for control frames was given away"

    def _control_frame(self, kind: int) -> tuple[bytes, bytes, int]:
        parts = [encode_control(kind, self.last_index)]
        return encode_frame(self._key, parts, self._crc, self.offset, self.synced)

    def next_segment(self) -> tuple[int, int] | None:
        """Return sequence and capacity of the segment to prepare; None until the active one is a quarter full.

        Starting at a quarter, preparing only has to be a third faster than appending, and a log that hardly grows does
        not write the zeros of a segment that it will never use.
        """
        if self.offset * 4 < self._capacity:
            return None
        return self.segments[-1].sequence + 1, self._next_capacity()

    def _next_capacity(self) -> int:
        return min(max(self._capacity * 2, FIRST_SEGMENT_BYTES), self.options.segment_bytes)

    def _prepare_now(self, sequence: int, capacity: int) -> PreparedSegment:
        return prepare_segment(self.directory, self._disk, sequence, capacity)

    def _switch(self, frame_bytes: int) -> None:
        """Switch to a new segment that has room for a frame. The order of the steps is in the module header."""
        self.sync()
        sequence = self.segments[-1].sequence + 1
        prepared = self.take_prepared(sequence, self._next_capacity())
        self.stats.count_step()
        _, _, continued_crc = self._control_frame(KIND_CONTINUED)
        carried = self.newest.values()
        needed = HEADER_BYTES + len(padded(encode_records(carried))) + frame_bytes + CONTROL_ROOM_BYTES
        if needed > prepared.capacity:
            # With some room for what follows, so that the next write need not wait for another segment.
            capacity = -(-(needed + needed // 16) // PAGE_BYTES) * PAGE_BYTES
            write_zeros(self._disk, prepared.handle, prepared.capacity, capacity, self.wait_for_space)
            self.stats.is_waiting_for_space = False
            prepared = prepared._replace(capacity=capacity)
        first_index = self.last_index + 1
        header = encode_header(self._salt, sequence, first_index, prepared.capacity, continued_crc, carried)
        self._disk.pwritev(prepared.handle, (header,), 0)
        self._disk.fsync(prepared.handle)
        self.stats.count_step()
        self._write_control(KIND_CONTINUED)
        self.stats.count_step()
        full = self._handle
        path = segment_path(self.directory, sequence, first_index)
        self._publish(prepared, SegmentFile(path, sequence, first_index), header)
        self.stats.count_step()
        self.replace_full(full, sequence + 1)

    def _publish(self, prepared: PreparedSegment, segment: SegmentFile, header: bytes) -> None:
        self._disk.rename(prepared.path, segment.path)
        self._disk.fsync_dir(self.directory)
        # A reader takes segments and offset under the lock, so it never pairs one segment with another's offset.
        with self.files_lock:
            self.segments.append(segment)
            self.sizes[segment.sequence] = prepared.capacity
            self._activate(prepared.handle, segment.sequence, prepared.capacity, len(header), header_crc(header))
        self._last_kind = None

    def _activate(self, handle: int, sequence: int, capacity: int, offset: int, crc: int) -> None:
        self._handle = handle
        self._sequence = sequence
        self._key = frame_key(self._salt, sequence)
        self._capacity = capacity
        self._crc = crc
        self.offset = offset
        self.synced = offset
        self._count_files()

    def _count_files(self) -> None:
        self.stats.segments = len(self.segments)
        self.stats.bytes_on_disk = sum(self.sizes.values())

    def drop_cached(self) -> None:
        """Drop the segments that were closed since the last call from the page cache.

        Call this before a segment is prepared, so that its zeros reuse that memory. A log that is only written then
        occupies two or three segments of cache. A later reader (a lagging peer, or a restart) reads from disk.
        """
        with self.files_lock:
            closed = [segment for segment in self.segments[:-1] if segment.sequence > self._dropped]
        for segment in closed:
            # This is only advice. If the file is missing, the next reader reports that.
            with suppress(DiskFailed):
                handle = self._disk.open(segment.path, "read")
                self._disk.drop_cached(handle)
                self._disk.close(handle)
            self._dropped = segment.sequence

    def purge(self, before_index: int) -> int:
        """Remove the oldest segments that hold no live entry from before_index on; returns how many.

        Oldest first: a crash in between leaves a log without a hole. The active segment always stays.
        """
        removed = 0
        while len(self.segments) > 1 and self.segments[1].first_index <= before_index:
            segment = self.segments[0]
            self._disk.unlink(segment.path)
            with self.files_lock:
                self.segments.remove(segment)
                del self.sizes[segment.sequence]
                self.places.forget_before(segment.sequence + 1)
                self._count_files()
            removed += 1
        if removed:
            self._disk.fsync_dir(self.directory)
            self.stats.base_bytes = self.stats.bytes_on_disk
        return removed
