"""The background thread for the log's slow file work: preparing the next segment, and disposing of old ones.

Guarantees:
- At most one segment is prepared at a time. `take` returns the requested one, or raises the error of its preparation.
  An error in any job stops the thread and is reported once.
- On a full disk the preparation waits for space. Other jobs run meanwhile, because a purge may free it.
- The next segment's file is opened long before it is needed: at startup, and later right after a full segment's
  descriptor is closed. So the log keeps working in a process that has run out of file descriptors.
Leaves to the caller: never calling `request` and `take` at the same time.
"""

from collections.abc import Callable
from contextlib import suppress
from errno import EMFILE, ENFILE
from math import inf
from pathlib import Path
from queue import SimpleQueue
from threading import Event, Thread
from time import monotonic, sleep
from typing import Final, NamedTuple

from persistence.disk import ZERO_SLICE_BYTES, Disk, write_zeros
from persistence.errors import DiskFailed
from persistence.reserve import NO_SPACE
from persistence.segment import prepared_path
from persistence.wal_stats import WalStats

FREE_DESCRIPTOR_SECONDS_MAX: Final = 10.0
"""How long to wait for a free descriptor if a client connection took the released one. After that the log fails, and
the cluster is better off with another leader.
"""
FREE_DESCRIPTOR_POLL_SECONDS: Final = 0.02
SPACE_POLL_SECONDS: Final = 0.1
SLICE_SECONDS: Final = 0.005
"""Zeros are synced slice by slice, so that they delay the log's own syncs only briefly. But that would limit the log to
one slice per sync, so a sync covers one more slice for each of these that the quickest one has taken.
"""


class PreparedSegment(NamedTuple):
    """A file full of zeros that waits to become the next segment."""

    handle: int
    path: Path
    capacity: int


def prepare_segment(
    directory: Path,
    disk: Disk,
    sequence: int,
    capacity: int,
    handle: int | None = None,
    wait_for_space: Callable[[], bool] = bool,
    on_synced: Callable[[], object] = bool,
) -> PreparedSegment:
    """Create the file of the next segment, fill it with zeros, and sync it and its directory.

    handle: the file's handle, if it is open already.
    """
    path = prepared_path(directory, sequence)
    if handle is None:
        handle = disk.open(path, "create")
    start, end, quickest_s = 0, ZERO_SLICE_BYTES, inf
    while end < capacity:
        write_zeros(disk, handle, start, end, wait_for_space)
        began_s = monotonic()
        disk.fdatasync(handle)
        on_synced()
        quickest_s = min(quickest_s, monotonic() - began_s)
        start, end = end, end + ZERO_SLICE_BYTES * (1 + int(quickest_s / SLICE_SECONDS))
    write_zeros(disk, handle, start, capacity, wait_for_space)
    disk.fsync(handle)
    on_synced()
    disk.fsync_dir(directory)
    return PreparedSegment(handle, path, capacity)


class SegmentPreparer:
    """Background jobs of one log. busy: a segment was requested and not taken yet."""

    def __init__(self, directory: Path, disk: Disk, on_failed: Callable[[DiskFailed], object], stats: WalStats) -> None:
        self.busy = False
        self.is_closing = False
        """Set to end all waiting for space."""
        self._stats = stats
        self._directory = directory
        self._disk = disk
        self._on_failed = on_failed
        self._jobs: SimpleQueue[Callable[[], object] | None] = SimpleQueue()
        self._ready = Event()
        self._ahead: tuple[int, int] | None = None
        """Sequence and handle of the empty file that waits to be prepared."""
        self._prepared: PreparedSegment | None = None
        self._failure: DiskFailed | None = None
        self._thread = Thread(target=self._run, name="wal-next", daemon=True)

    def start(self, sequence: int) -> None:
        """Start the thread; sequence: of the segment that will be needed first."""
        self.submit(lambda: self._open_ahead(sequence))
        self._thread.start()

    def submit(self, job: Callable[[], object]) -> None:
        """Run a job after those submitted before."""
        self._jobs.put(job)

    def request(self, sequence: int, capacity: int) -> None:
        """Prepare a segment in the background; capacity in bytes."""
        assert not self.busy, "one segment at a time"
        self.busy = True
        self._ready.clear()
        if self._failure is not None:
            # The thread has ended, so nothing else would wake `take`.
            self._ready.set()
        self.submit(lambda: self._prepare(sequence, capacity))

    def take(self, sequence: int, capacity: int) -> PreparedSegment:
        """Return the segment of this sequence, waiting for it; it is requested now if that was not done before."""
        if not self.busy:
            self.request(sequence, capacity)
        # The job sets the event also when it fails, and the thread outlives the writer that waits here.
        self._ready.wait()
        prepared, self._prepared = self._prepared, None
        self.busy = False
        if prepared is None:
            assert self._failure is not None, "a preparation ends with a segment or with an error"
            raise self._failure
        return prepared

    def replace(self, handle: int, sequence: int) -> None:
        """Close a full segment's file, and use the freed descriptor to open that of a future segment."""

        def replace() -> None:
            self._disk.close(handle)
            self._open_ahead(sequence)

        self.submit(replace)

    def wait_for_space(self) -> bool:
        """Pause after a write has found the disk full; return whether to try it again. Any thread may call."""
        self._stats.is_waiting_for_space = True
        sleep(SPACE_POLL_SECONDS)
        return not self.is_closing

    def _work_and_wait_for_space(self) -> bool:
        while not self._jobs.empty():
            if (job := self._jobs.get()) is None:
                return False
            job()
        return self.wait_for_space()

    def stop(self) -> None:
        """Finish the submitted jobs, stop the thread, and remove any unused prepared segment."""
        self._jobs.put(None)
        self._thread.join()
        left = []
        if self._ahead is not None:
            sequence, handle = self._ahead
            left.append((handle, prepared_path(self._directory, sequence)))
        if self._prepared is not None:
            left.append((self._prepared.handle, self._prepared.path))
        self._ahead = self._prepared = None
        for handle, path in left:
            # Recovery removes it as well, so an error here costs nothing.
            with suppress(DiskFailed):
                self._disk.close(handle)
                self._disk.unlink(path)

    def _open_ahead(self, sequence: int) -> None:
        # No reason to stop yet: it is tried again when the segment is prepared.
        with suppress(DiskFailed):
            self._ahead = sequence, self._disk.open(prepared_path(self._directory, sequence), "create")

    def _prepare(self, sequence: int, capacity: int) -> None:
        deadline = monotonic() + FREE_DESCRIPTOR_SECONDS_MAX
        while self._ahead is None:
            try:
                self._ahead = sequence, self._disk.open(prepared_path(self._directory, sequence), "create")
            except DiskFailed as error:
                if error.errno not in (EMFILE, ENFILE) or monotonic() > deadline:
                    raise
                sleep(FREE_DESCRIPTOR_POLL_SECONDS)
        opened, handle = self._ahead
        assert opened == sequence, "segments are prepared in their order"
        self._ahead = None
        self._prepared = prepare_segment(
            self._directory,
            self._disk,
            sequence,
            capacity,
            handle,
            self._work_and_wait_for_space,
            self._stats.count_step,
        )
        self._stats.is_waiting_for_space = False
        self._ready.set()

    def _run(self) -> None:
        while (job := self._jobs.get()) is not None:
            try:
                job()
            except Exception as error:
                failure = (
                    error
                    if isinstance(error, DiskFailed)
                    else DiskFailed("background job", str(self._directory), 0, f"unexpected {error!r}")
                )
                self._failure = failure
                # A log that closes may not need the segment. If it does, `take` raises the error.
                if not (self.is_closing and failure.errno in NO_SPACE):
                    self._on_failed(failure)
                break
        # Also after an error: the writer may wait for a segment that will not come.
        if self._failure is not None:
            self._ready.set()
