"""The log with its threads: order of reports, the fsync modes, failure, idle marks, work in the background."""

import threading
from collections.abc import Callable, Iterator, Sequence
from errno import EIO, ENOSPC
from pathlib import Path
from time import monotonic

import pytest

from persistence.disk import OpenMode, RealDisk
from persistence.errors import DiskFailed
from persistence.log_writer import FsyncMode, WalOptions
from persistence.record import CONTROL_KIND_MIN, WalRecord, decode_records
from persistence.segment import FrameReader, list_segments, read_header
from persistence.segment_preparer import SegmentPreparer
from persistence.wal import Wal, WalStats
from tests.harness.disk import FaultyDisk
from tests.harness.waiting import until
from tests.persistence.logs import (
    DIRECTORY,
    SALT,
    SMALL,
    entry,
    hard_state,
    open_log,
    read_back,
    segment_paths,
    write_each,
)
from tests.persistence.running import WAIT_SECONDS, Reports


def append_each(wal: Wal, reports: Reports, indexes: range) -> None:
    """Start a log, append entries of which two fill a segment, each when the one before is durable, and close it."""
    reports.start(wal)
    for index in indexes:
        reports.append(wal, [entry(index, 25_000)], index)
        reports.wait_for_token(index)
    reports.close(wal)


@pytest.fixture
def started(reports: Reports) -> Iterator[Callable[..., tuple[FaultyDisk, Wal]]]:
    """Start logs on a faulty disk, and stop them at the end of the test."""
    logs: list[Wal] = []

    def start(options: WalOptions = SMALL) -> tuple[FaultyDisk, Wal]:
        disk = FaultyDisk()
        wal, _ = open_log(disk, options)
        reports.start(wal)
        logs.append(wal)
        return disk, wal

    yield start
    for wal in logs:
        reports.close(wal, seal=False)


def kinds_on(disk: FaultyDisk, path: Path) -> list[int]:
    """Return the kind of the first record of each frame of a segment."""
    handle = disk.open(path, "read")
    reader = FrameReader(disk, handle, read_header(disk, handle, path))
    return [next(iter(decode_records(frame.payload))).kind for frame in reader]


@pytest.mark.usefixtures("each_write_slot")
@pytest.mark.parametrize("may_wait", [False, True])
@pytest.mark.parametrize("fsync", ["always", "interval", "os"])
def test_wal_acknowledges_appends_in_order_and_reads_them_back_in_every_fsync_mode(
    fsync: FsyncMode, may_wait: bool, tmp_path: Path, reports: Reports
) -> None:
    options = SMALL._replace(fsync=fsync)
    wal, _ = Wal.open(tmp_path / "wal", RealDisk(), options, salt=SALT)
    reports.start(wal, may_wait=may_wait)
    for index in range(1, 1001):
        reports.append(wal, [entry(index, 300)], index)
        if index % 20 == 0:
            reports.wait_for_token(index)
    reports.close(wal)
    assert reports.tokens == sorted(set(reports.tokens))
    assert reports.failures == []
    wal, report = Wal.open(tmp_path / "wal", RealDisk(), options, salt=SALT)
    assert (report.case, report.last_index) == ("A", 1000)
    assert list(wal.records()) == [entry(index, 300) for index in range(1, 1001)]
    assert report.segments > 4
    reports.close(wal)


@pytest.mark.usefixtures("each_write_slot")
def test_wal_appends_queued_during_a_write_share_one_fsync(tmp_path: Path, reports: Reports) -> None:
    wal, _ = Wal.open(tmp_path / "wal", RealDisk(), WalOptions(), salt=SALT)
    reports.start(wal)
    for index in range(1, 2001):
        reports.loop.call_soon_threadsafe(wal.append, [entry(index)], index)
    reports.wait_for_token(2000)
    assert wal.stats.records == 2000
    assert wal.stats.syncs < 1000
    assert sum(wal.stats.sync_buckets) == wal.stats.syncs
    reports.close(wal)


def test_acknowledged_wal_entries_survive_power_loss_with_fsync_always(
    started: Callable[..., tuple[FaultyDisk, Wal]], reports: Reports
) -> None:
    disk, wal = started()
    for index in range(1, 300):
        reports.append(wal, [entry(index, 700)], index)
    reports.wait_for_token(150)
    with disk._lock:
        reported, after = reports.tokens[-1], disk.after_power_cut()
    records = read_back(after)
    assert records == [entry(index, 700) for index in range(1, len(records) + 1)]
    assert len(records) >= reported


def test_wal_entry_becomes_durable_at_next_periodic_fsync(
    started: Callable[..., tuple[FaultyDisk, Wal]], reports: Reports
) -> None:
    options = SMALL._replace(fsync="interval", fsync_interval_ms=10)
    disk, wal = started(options)
    reports.append(wal, [entry(1)], 1)
    reports.wait_for_token(1)
    until(lambda: read_back(disk.after_power_cut(), options) == [entry(1)])


def test_periodic_fsync_still_happens_while_wal_is_written_continuously(
    started: Callable[..., tuple[FaultyDisk, Wal]], reports: Reports
) -> None:
    _, wal = started(SMALL._replace(fsync="interval", fsync_interval_ms=5))
    index = 0
    deadline = monotonic() + WAIT_SECONDS
    while wal.stats.syncs < 3:
        assert monotonic() < deadline
        index += 1
        reports.append(wal, [entry(index)], index)
        reports.wait_for_token(index)


def test_wal_is_synced_only_on_close_when_fsync_is_left_to_operating_system(
    started: Callable[..., tuple[FaultyDisk, Wal]], reports: Reports
) -> None:
    options = SMALL._replace(fsync="os", idle_mark_ms=1, fsync_interval_ms=1)
    disk, wal = started(options)
    reports.append(wal, [hard_state(1), entry(1)], 1)
    reports.wait_for_token(1)
    assert wal.stats.syncs == 0
    assert read_back(disk.after_power_cut(), options) == []
    reports.close(wal)
    assert read_back(disk.after_power_cut(), options) == [hard_state(1), entry(1)]


def test_idle_wal_writes_one_marker_frame_after_last_append(
    started: Callable[..., tuple[FaultyDisk, Wal]], reports: Reports
) -> None:
    disk, wal = started(SMALL._replace(idle_mark_ms=1))
    for index in (1, 2):
        reports.append(wal, [entry(index)], index)
        reports.wait_for_token(index)
        until(lambda: kinds_on(disk, segment_paths(disk)[0])[-1] >= CONTROL_KIND_MIN)
    assert wal._commits is not None
    assert wal._commits._timer is None, "nothing happens until the next append"
    [path] = segment_paths(disk)
    assert kinds_on(disk, path) == [1, 0xF0, 1, 0xF0]


@pytest.mark.parametrize(("call", "errno"), [("pwrite", ENOSPC), ("pwrite", EIO), ("fdatasync", EIO)])
def test_wal_disk_error_is_reported_once_and_nothing_is_acknowledged_afterwards(
    call: str, errno: int, started: Callable[..., tuple[FaultyDisk, Wal]], reports: Reports
) -> None:
    disk, wal = started(SMALL._replace(idle_mark_ms=60_000))
    reports.append(wal, [entry(1)], 1)
    reports.wait_for_token(1)
    disk.fail(call, 1, errno)
    reports.append(wal, [entry(2)], 2)
    reports.wait_for(lambda: bool(reports.failures))
    with pytest.raises(DiskFailed):
        reports.append(wal, [entry(3)], 3)
    reports.close(wal)
    assert reports.tokens == [1]
    assert [(failure.errno, failure.call) for failure in reports.failures] == [(errno, call)]
    assert str(errno) in wal.stats.last_error


def test_enospc_on_fsync_of_next_wal_segment_stops_wal(
    started: Callable[..., tuple[FaultyDisk, Wal]], reports: Reports
) -> None:
    disk, wal = started(SMALL._replace(idle_mark_ms=60_000))
    disk.fail("fsync", 1, ENOSPC)
    reports.append(wal, [entry(1, 40_000)], 1)
    reports.wait_for(lambda: bool(reports.failures))
    assert reports.failures[0].errno == ENOSPC
    reports.close(wal)
    assert reports.tokens in ([1], [])


def test_exception_in_wal_writer_is_reported_as_failure(
    started: Callable[..., tuple[FaultyDisk, Wal]], reports: Reports
) -> None:
    _, wal = started()
    reports.append(wal, [WalRecord(1, -1, b"an index that cannot be encoded")], 1)
    reports.wait_for(lambda: bool(reports.failures))
    assert "unexpected" in str(reports.failures[0])
    assert reports.tokens == []


def test_next_wal_segment_is_preallocated_and_removed_on_close_if_unused(
    started: Callable[..., tuple[FaultyDisk, Wal]], reports: Reports
) -> None:
    disk, wal = started()
    reports.append(wal, [entry(1, 20_000)], 1)
    reports.wait_for_token(1)
    until(lambda: any(path.suffix == ".next" for path in disk.files()))
    reports.close(wal)
    assert [path.suffix for path in disk.files()] == [".wal"], "what nobody took is removed"


def test_full_wal_segment_is_evicted_from_page_cache_before_another_is_preallocated(reports: Reports) -> None:
    happened: list[tuple[str, str]] = []

    class Noting(FaultyDisk):
        def drop_cached(self, handle: int) -> None:
            happened.append(("drop", self._file(handle)[0].name))

        def pwritev(self, handle: int, buffers: Sequence[bytes], offset: int) -> None:
            if not offset and not any(buffers[0]):
                happened.append(("zeros", self._file(handle)[0].name))
            super().pwritev(handle, buffers, offset)

    disk = Noting()
    wal, _ = open_log(disk)
    append_each(wal, reports, range(1, 7))
    assert happened == [
        ("zeros", "0000000000000001.next"),
        ("zeros", "0000000000000002.next"),
        ("drop", "0000000000000001-0000000000000001.wal"),
        ("zeros", "0000000000000003.next"),
        ("drop", "0000000000000002-0000000000000003.wal"),
        ("zeros", "0000000000000004.next"),
    ]
    assert not disk._handles
    assert len(read_back(disk)) == 6


def test_wal_segments_read_at_startup_are_dropped_from_page_cache_once(reports: Reports) -> None:
    disk = FaultyDisk()
    wal, _ = open_log(disk)
    write_each(wal, [entry(index, 25_000) for index in range(1, 6)])
    reports.close(wal)
    dropped: list[str] = []

    class Noting(FaultyDisk):
        def drop_cached(self, handle: int) -> None:
            dropped.append(self._file(handle)[0].name[:16])

    disk = Noting(disk.files())
    wal, _ = open_log(disk)
    append_each(wal, reports, range(6, 9))
    assert dropped == ["0000000000000001", "0000000000000002", "0000000000000003"]


def test_failure_to_drop_wal_segment_from_page_cache_does_not_stop_wal(reports: Reports) -> None:
    refused: list[str] = []

    class Refusing(FaultyDisk):
        def open(self, path: Path, mode: OpenMode) -> int:
            if mode == "read":
                refused.append(path.name[:16])
                raise DiskFailed("open", str(path), EIO)
            return super().open(path, mode)

    wal, _ = open_log(Refusing())
    append_each(wal, reports, range(1, 7))
    assert refused == ["0000000000000001", "0000000000000002"]
    assert not reports.failures


def test_wal_purge_runs_concurrently_with_appends(
    started: Callable[..., tuple[FaultyDisk, Wal]], reports: Reports
) -> None:
    disk, wal = started()
    for index in range(1, 400):
        reports.append(wal, [entry(index, 700)], index)
        if index % 50 == 0:
            reports.wait_for_token(index)
            wal.purge(index - 20)
    reports.wait_for_token(399)
    until(lambda: wal.first_index > 200)
    reports.close(wal)
    records = read_back(disk.after_power_cut())
    assert records[0].index <= 330
    assert records == [entry(index, 700) for index in range(records[0].index, 400)]


@pytest.mark.usefixtures("each_write_slot")
def test_closing_wal_twice_writes_queued_entries_and_leaves_no_threads(tmp_path: Path, reports: Reports) -> None:
    wal, _ = Wal.open(tmp_path / "wal", RealDisk(), SMALL, salt=SALT)
    reports.start(wal)
    names = {thread.name for thread in threading.enumerate()}
    assert {"wal-writer", "wal-next"} <= names
    reports.append(wal, [entry(1)], 1)
    reports.close(wal)
    reports.close(wal)
    assert reports.tokens == [1], "close writes what is queued"
    assert not {"wal-writer", "wal-next"} & {thread.name for thread in threading.enumerate()}
    assert [segment.sequence for segment in list_segments(tmp_path / "wal", RealDisk())[0]] == [1]


def test_wal_exposes_its_directory() -> None:
    assert open_log(FaultyDisk())[0].directory == DIRECTORY


def test_failure_to_delete_purged_segment_stops_wal(
    started: Callable[..., tuple[FaultyDisk, Wal]], reports: Reports
) -> None:
    disk, wal = started(SMALL._replace(idle_mark_ms=60_000))
    for index in range(1, 4):
        reports.append(wal, [entry(index, 50_000)], index)
        reports.wait_for_token(index)
    disk.fail("unlink", 1, EIO)
    wal.purge(3)
    reports.wait_for(lambda: bool(reports.failures))
    assert reports.failures[0].call == "unlink"
    with pytest.raises(DiskFailed, match="unlink failed"):
        reports.append(wal, [entry(4)], 4)


def test_waiting_for_next_wal_segment_raises_instead_of_hanging_if_preallocation_failed() -> None:
    failures: list[DiskFailed] = []
    disk = FaultyDisk()
    disk.make_dirs(DIRECTORY)
    preparer = SegmentPreparer(DIRECTORY, disk, failures.append, WalStats())
    preparer.start(2)
    preparer.submit(lambda: disk.unlink(DIRECTORY / "none"))
    until(lambda: bool(failures))
    preparer.request(2, 64 * 1024)
    with pytest.raises(DiskFailed, match="unlink failed"):
        preparer.take(2, 64 * 1024)
    preparer.stop()


def test_wal_write_finishing_after_reported_failure_is_not_acknowledged(reports: Reports) -> None:
    """The background thread fails while the writer is in a call that will succeed."""
    reached, released = threading.Event(), threading.Event()

    class Stalling(FaultyDisk):
        def pwritev_durable(self, handle: int, buffers: Sequence[bytes], offset: int) -> None:
            reached.set()
            assert released.wait(WAIT_SECONDS)
            super().pwritev_durable(handle, buffers, offset)

    wal, _ = open_log(Stalling())
    reports.start(wal)
    reports.append(wal, [entry(1)], 1)
    assert reached.wait(WAIT_SECONDS)
    wal._preparer.submit(lambda: wal._disk.unlink(DIRECTORY / "none"))
    reports.wait_for(lambda: bool(reports.failures))
    released.set()
    reports.close(wal)
    assert reports.tokens == []


class FillingDisk(FaultyDisk):
    """Once it is full, no file grows until another is removed."""

    def pwritev(self, handle: int, buffers: Sequence[bytes], offset: int) -> None:
        if self.is_full and offset >= self.size(handle):
            raise DiskFailed("pwrite", "a test's disk", ENOSPC)
        super().pwritev(handle, buffers, offset)

    def unlink(self, path: Path) -> None:
        super().unlink(path)
        self.is_full = False


def log_on_a_full_disk(reports: Reports) -> Wal:
    """Return a started log with three entries in two segments."""
    disk = FillingDisk()
    wal, _ = Wal.open(DIRECTORY, disk, SMALL, salt=SALT)
    for index in (1, 2, 3):
        wal.append([entry(index, 25_000)], index)
        wal.write_queued()
    disk.is_full = True
    reports.start(wal)
    return wal


def test_wal_on_full_disk_waits_and_resumes_after_purge(reports: Reports) -> None:
    wal = log_on_a_full_disk(reports)
    reports.append(wal, [entry(4, 50_000)], 4)
    until(lambda: wal.stats.is_waiting_for_space)
    assert reports.tokens == []
    wal.purge(3)
    reports.wait_for_token(4)
    assert [record.index for record in wal.records()] == [3, 4]
    reports.close(wal)
    assert (reports.failures, wal.stats.is_waiting_for_space) == ([], False)


def test_wal_closes_cleanly_while_preallocation_waits_for_disk_space(reports: Reports) -> None:
    wal = log_on_a_full_disk(reports)
    reports.append(wal, [entry(4)], 4)
    until(lambda: wal.stats.is_waiting_for_space)
    reports.close(wal)
    assert (reports.tokens, wal.stats.last_error) == ([4], "")
