"""The life cycle of a started WAL: two in one process, a fork, and an event loop that ends before the WAL is closed."""

import gc
import os
import signal
from pathlib import Path

import pytest

from persistence.disk import RealDisk
from persistence.wal import Wal
from tests.persistence.logs import SALT, SMALL, entry
from tests.persistence.running import Reports

pytestmark = pytest.mark.usefixtures("each_write_slot")


def started(directory: Path, reports: Reports) -> Wal:
    wal, _ = Wal.open(directory, RealDisk(), SMALL, salt=SALT)
    reports.start(wal)
    return wal


def indexes_in(directory: Path) -> list[int]:
    wal, _ = Wal.open(directory, RealDisk(), SMALL, salt=SALT)
    records = list(wal.records())
    wal.close()
    assert records == [entry(record.index, 300) for record in records]
    return [record.index for record in records]


def test_two_wals_in_one_process_keep_their_entries_separate(tmp_path: Path, reports: Reports) -> None:
    others = Reports()
    one, other = started(tmp_path / "one", reports), started(tmp_path / "other", others)
    for index in range(1, 301):
        reports.loop.call_soon_threadsafe(one.append, [entry(index, 300)], index)
        others.loop.call_soon_threadsafe(other.append, [entry(index + 1000, 300)], index)
    reports.wait_for_token(300)
    others.wait_for_token(300)
    reports.close(one)
    others.close(other)
    others.stop()
    assert indexes_in(tmp_path / "one") == list(range(1, 301))
    assert indexes_in(tmp_path / "other") == list(range(1001, 1301))


@pytest.mark.filterwarnings("ignore:.*use of fork:DeprecationWarning")
def test_wal_keeps_working_after_forked_child_exits(tmp_path: Path, reports: Reports) -> None:
    wal = started(tmp_path / "wal", reports)
    reports.append(wal, [entry(1, 300)], 1)
    reports.wait_for_token(1)
    # The child would hang if it freed a channel of grpc.aio that an earlier test has left as garbage.
    gc.collect()
    child = os.fork()
    if not child:
        signal.alarm(60)
        # The child has the log without its threads: it can append in vain, and let go of it.
        wal.append([entry(2, 300)], 2)
        del wal
        gc.collect()
        os._exit(0)
    assert os.waitpid(child, 0)[1] == 0
    for index in range(2, 101):
        reports.append(wal, [entry(index, 300)], index)
    reports.wait_for_token(100)
    reports.close(wal)
    assert indexes_in(tmp_path / "wal") == list(range(1, 101))


def test_closing_wal_after_its_event_loop_stopped_writes_all_queued_entries(tmp_path: Path, reports: Reports) -> None:
    wal = started(tmp_path / "wal", reports)
    reports.call(lambda: [wal.append([entry(index, 300)], index) for index in range(1, 51)])
    reports.stop()
    wal.close()
    assert indexes_in(tmp_path / "wal") == list(range(1, 51))


def test_wal_can_be_closed_from_its_own_event_loop(tmp_path: Path, reports: Reports) -> None:
    wal = started(tmp_path / "wal", reports)

    def append_and_close() -> None:
        wal.append([entry(1, 300)], 1)
        wal.close()
        with pytest.raises(ValueError, match="the log is closed"):
            wal.append([entry(2, 300)], 2)

    reports.call(append_and_close)
    reports.wait_for_token(1)
    assert reports.tokens == [1]
    assert indexes_in(tmp_path / "wal") == [1]


def test_small_and_large_wal_frames_are_written_in_order(tmp_path: Path, reports: Reports) -> None:
    """Small ones are made on the loop, large ones and switches of segments are left to the thread."""
    wal = started(tmp_path / "wal", reports)
    sizes = [300, 1_500_000, 10, 60_000, 5_000_000, 300, 70_000] * 3
    for index, size in enumerate(sizes, start=1):
        reports.loop.call_soon_threadsafe(wal.append, [entry(index, size)], index)
        if index % 2:
            reports.wait_for_token(index)
    reports.wait_for_token(len(sizes))
    reports.close(wal)
    assert reports.tokens == sorted(set(reports.tokens))
    wal, report = Wal.open(tmp_path / "wal", RealDisk(), SMALL, salt=SALT)
    assert report.case == "A"
    assert list(wal.records()) == [entry(index, size) for index, size in enumerate(sizes, start=1)]
    wal.close()
