"""A node's write-ahead log. The event loop appends records, and is notified when they are durable.

Guarantees:
- `append` never blocks. Everything appended while one frame is being written becomes the next frame, with one write and
  one sync. Only the last token is reported, and it implies all earlier ones (persistence/group_commit).
- With fsync `always`, reported means durable. With `interval` it means written, and durable within the interval. With
  `os` it means written, and durable when the kernel flushes it, when a segment is full, or after `close`.
- After the first disk error `on_failed` is called once, nothing more is reported, and `append` raises.
- A started log whose next segment does not fit on the disk waits for space instead of failing.
- The newest record of each kind other than entries survives `purge`, because every segment's header repeats it.
Leaves to the caller: bounding the appends in flight (the queue here is unbounded), replaying before the first append,
and rejecting a log that does not reach back to its snapshot. For replaced entries see `persistence.log_reading`.

States: opened → started → closed, or → failed → closed. On a log that is opened but not started, `write_queued` does
the work of the event loop and the writer thread synchronously. That is how the simulator drives the same code.

Threads: `wal-writer` writes one frame at a time, without the GIL on the real disk
(persistence/write_slot). `wal-next` fills the next segment with zeros, drops full ones from the page cache and removes
old ones. The writer waits for it only if three quarters of a segment fill up faster than the next one is zeroed (about
0.02 s for 16 MiB).
"""

from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from functools import partial
from itertools import chain
from pathlib import Path
from threading import Lock

from persistence.disk import Disk
from persistence.errors import Damaged, DiskFailed, StorageError
from persistence.framing import Append
from persistence.group_commit import GroupCommit, Loop
from persistence.log_reading import SegmentFinding, read_log, read_segments, segments_from, verify_log
from persistence.log_writer import (
    FsyncMode,
    LogWriter,
    WalOptions,
    WalReport,
    WalStats,
)
from persistence.record import WalRecord
from persistence.segment_preparer import SegmentPreparer

__all__ = [
    "Damaged",
    "FsyncMode",
    "SegmentFinding",
    "Wal",
    "WalOptions",
    "WalRecord",
    "WalReport",
    "WalStats",
    "read_log",
    "verify_log",
]

OnDurable = Callable[[int], object]
OnFailed = Callable[[DiskFailed], object]


class Wal:
    """The write-ahead log of one node."""

    def __init__(self, writer: LogWriter, disk: Disk, salt: bytes) -> None:
        self.directory = writer.directory
        self.stats = writer.stats
        self._writer = writer
        self._disk = disk
        self._salt = salt
        self._queued: list[Append] = []
        """The queue of a log that is not started."""
        self._refusal: StorageError | ValueError | None = None
        self._failure: DiskFailed | None = None
        self._failure_lock = Lock()
        self._on_failed: OnFailed = _ignore
        self._commits: GroupCommit | None = None
        self._preparer = SegmentPreparer(writer.directory, disk, self._fail, self.stats)
        self._closed = False

    @classmethod
    def open(
        cls, directory: Path, disk: Disk, options: WalOptions, *, salt: bytes, must_exist: bool = False
    ) -> tuple[Wal, WalReport]:
        """Recover the log in a directory or begin one; says what it found. Salt is 8 bytes that no other log has.

        must_exist: refuse when there is no segment, because entries were written before.
        Raises `Damaged`, `DataDirIncompatible`, `DiskFailed`; ValueError for options out of range.
        """
        writer, report = LogWriter.open(directory, disk, options, salt, must_exist=must_exist)
        return cls(writer, disk, salt), report

    def start(
        self, on_durable: OnDurable, on_failed: OnFailed, loop: Loop, may_wait: Callable[[], bool] = lambda: False
    ) -> None:
        """Start the threads. Call on the loop's thread, where on_durable(token) and on_failed(error) are called too.

        may_wait: called before each write; returns whether the loop may do the write itself while the disk is fast.
        """
        assert self._commits is None, "the log is started once"

        def report_failure(error: DiskFailed) -> None:
            with suppress(RuntimeError):  # the loop is closed, so nobody waits
                loop.call_soon_threadsafe(partial(on_failed, error))

        self._on_failed = report_failure
        self._writer.take_prepared = self._preparer.take
        self._writer.replace_full = self._preparer.replace
        self._writer.wait_for_space = self._preparer.wait_for_space
        self._preparer.start(self._writer.segments[-1].sequence + 1)
        self._commits = GroupCommit(self._writer, self._disk, self._preparer, loop, on_durable, self._fail, may_wait)

    def limit_growth(self, has_room: Callable[[int], bool]) -> None:
        """Make each new segment wait until ``has_room(size)`` is true. That is called in a background thread."""
        self._preparer.has_room = has_room

    def append(self, records: Sequence[WalRecord], token: int) -> None:
        """Queue records that become durable together. Raises the `DiskFailed` that stopped the log, if one did.

        On the thread of the loop, once the log is started.
        """
        if self._refusal is not None:
            raise self._refusal
        if self._commits is not None:
            self._commits.append((records, token))
        else:
            self._queued.append((records, token))

    def write_queued(self) -> int | None:
        """Write what is queued in this thread and return the last token, None when there was nothing.

        For a log that was not started. Raises `DiskFailed`.
        """
        assert self._commits is None, "the thread of the log does this"
        batch, self._queued = self._queued, []
        if not batch:
            return None
        try:
            self._writer.write(batch)
        except DiskFailed as error:
            self._fail(error)
            raise
        return batch[-1][1]

    def records(self, from_index: int = 0) -> Iterator[WalRecord]:
        """Yield the records written so far, starting at or before from_index.

        The records carried in the first segment's header come first. Raises `Damaged`, `DiskFailed`.
        """
        writer = self._writer
        with writer.files_lock:
            place = writer.places.place_for(from_index)
            segments = [
                segment
                for segment in segments_from(writer.segments, from_index)
                if place is None or segment.sequence >= place.sequence
            ]
            end = writer.offset
        start = place if place is not None and place.sequence == segments[0].sequence else None
        # A full read before the first write also builds the frame index for the segments of earlier runs.
        places = writer.places if from_index == 0 and not writer.stats.frames else None
        frames = read_segments(self._disk, segments, salt=self._salt, end=end, start=start, places=places)
        return chain.from_iterable(records for _, _, records in frames)

    @property
    def first_index(self) -> int:
        """The first index that the log may still hold: no entry before it is kept."""
        with self._writer.files_lock:
            return self._writer.segments[0].first_index

    @property
    def active_first_index(self) -> int:
        """The first index of the segment that is being written."""
        with self._writer.files_lock:
            return self._writer.segments[-1].first_index

    @property
    def last_index(self) -> int:
        """Index of the last entry written; 0 when there never was one."""
        return self._writer.last_index

    def bytes_from(self, index: int) -> int:
        """Return the size of the log from the start of the segment that holds ``index``."""
        writer = self._writer
        with writer.files_lock:
            segments = segments_from(writer.segments, index)
            return sum([writer.sizes[segment.sequence] for segment in segments[:-1]]) + writer.offset

    def purge(self, before_index: int) -> None:
        """Remove segments whose entries are all before before_index, in the background once the log is started.

        The active segment always stays. Raises `DiskFailed` when not started.
        """
        if self._commits is None:
            self._writer.purge(before_index)
        else:
            self._preparer.submit(lambda: self._writer.purge(before_index))

    def close(self, *, seal: bool = True) -> None:
        """Write what is queued, sync, seal, and stop the threads. Waits for the disk. May be called again.

        seal=False leaves the log as a kill would. Raises `DiskFailed` when the log could not be sealed.
        """
        if self._closed:
            return
        self._closed = self._preparer.is_closing = True
        try:
            if self._commits is not None:
                try:
                    self._commits.close()
                finally:
                    self._preparer.stop()
            elif self._failure is None and seal:
                self.write_queued()
            if self._failure is None and seal:
                self._writer.seal()
        except DiskFailed as error:
            self._fail(error)
            raise
        finally:
            self._refusal = self._refusal or ValueError("the log is closed")
            # The log is sealed or has failed already, so an error here changes nothing.
            with suppress(DiskFailed):
                self._writer.close()

    def _fail(self, error: DiskFailed) -> None:
        """Stop the log for good; the first error is the one that is reported."""
        with self._failure_lock:
            if self._failure is not None:
                return
            self._failure = self._refusal = error
            self.stats.last_error = str(error)
            if self._commits is not None:
                self._commits.is_stopped = True
        self._on_failed(error)


def _ignore(_: object) -> None:
    """Stand in for the callbacks until the log is started."""
