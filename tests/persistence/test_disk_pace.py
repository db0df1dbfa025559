"""The event loop writes the WAL while the disk is fast, and a writer thread takes over while it is slow."""

import threading
from collections.abc import Callable, Sequence
from errno import EIO
from itertools import count

import pytest

from persistence import write_slot
from persistence.disk_pace import QUICK_SECONDS, SLOW_SECONDS_KEPT, SLOW_SECONDS_MAX, DiskPace
from persistence.log_writer import WalOptions
from persistence.wal import Wal
from tests.harness.disk import FaultyDisk
from tests.persistence.logs import entry, open_log, read_back
from tests.persistence.running import Reports

QUICK = QUICK_SECONDS / 2
TURNS_MAX = 10_000


def writes_until(pace: DiskPace, *, is_quick: bool, seconds: float) -> int:
    """Let writes take so long until the disk counts as quick, or as slow; return how many that took."""
    for number in range(TURNS_MAX):
        if pace.is_quick is is_quick:
            return number
        pace.note(seconds)
    raise AssertionError("the writes change nothing")


def test_disk_counts_as_fast_only_after_several_fast_writes() -> None:
    assert writes_until(DiskPace(), is_quick=True, seconds=QUICK) > 1


def test_disk_is_considered_slow_after_one_stall_and_for_longer_after_longer_stall() -> None:
    pace = DiskPace()
    needed = []
    for stall_seconds in (SLOW_SECONDS_MAX, 10 * SLOW_SECONDS_MAX, SLOW_SECONDS_KEPT, 1000 * SLOW_SECONDS_KEPT):
        writes_until(pace, is_quick=True, seconds=QUICK)
        assert writes_until(pace, is_quick=False, seconds=stall_seconds) == 1
        needed.append(writes_until(pace, is_quick=True, seconds=QUICK))
    assert needed[0] < needed[1] < needed[2]
    assert needed[3] == needed[2], "no stall is held against a disk for ever"


def test_consistently_slightly_slow_writes_mark_disk_as_slow() -> None:
    pace = DiskPace()
    writes_until(pace, is_quick=True, seconds=QUICK)
    assert writes_until(pace, is_quick=False, seconds=QUICK_SECONDS) > 1


def test_occasional_slow_write_does_not_mark_disk_as_slow() -> None:
    pace = DiskPace()
    for _ in range(TURNS_MAX):
        pace.note(QUICK)
    for number in range(TURNS_MAX):
        pace.note(QUICK if number % 4 else SLOW_SECONDS_MAX / 2)
        assert pace.is_quick


class TimedDisk(FaultyDisk):
    """Says what time it is, by which its writes take as long as they are told to, and notes which thread makes them."""

    def __init__(self) -> None:
        super().__init__()
        self.now = 0.0
        self.write_seconds = QUICK
        self.writers: list[str] = []

    def pwritev_durable(self, handle: int, buffers: Sequence[bytes], offset: int) -> None:
        self.writers.append(threading.current_thread().name)
        self.now += self.write_seconds
        super().pwritev_durable(handle, buffers, offset)


LOOP, THREAD = "a test's loop", "wal-writer"


@pytest.fixture
def timed(monkeypatch: pytest.MonkeyPatch) -> TimedDisk:
    disk = TimedDisk()
    monkeypatch.setattr(write_slot, "perf_counter", lambda: disk.now)
    return disk


def start(disk: TimedDisk, reports: Reports, *, may_wait: bool) -> tuple[Wal, Callable[[], str]]:
    """Start a log; return it, and what writes one more entry and says which thread that was."""
    wal, _ = open_log(disk, WalOptions(idle_mark_ms=60_000))
    reports.start(wal, may_wait=may_wait)
    indexes = count(1)

    def write() -> str:
        index = next(indexes)
        reports.append(wal, [entry(index)], index)
        reports.wait_for_token(index)
        return disk.writers[-1]

    return wal, write


def writes_until_by(write: Callable[[], str], writer: str) -> int:
    return next(number for number in range(TURNS_MAX) if write() == writer)


def test_wal_is_written_on_event_loop_while_disk_is_fast_and_by_thread_after_stall(
    timed: TimedDisk, reports: Reports
) -> None:
    wal, write = start(timed, reports, may_wait=True)
    assert writes_until_by(write, LOOP) > 0, "the thread begins"
    assert {write() for _ in range(50)} == {LOOP}
    timed.write_seconds = 1.0
    assert [write() for _ in range(5)] == [LOOP, THREAD, THREAD, THREAD, THREAD]
    timed.write_seconds = QUICK
    assert writes_until_by(write, LOOP) > 100
    reports.close(wal)
    assert reports.tokens == list(range(1, len(reports.tokens) + 1))
    assert read_back(timed) == [entry(index) for index in reports.tokens]


def test_wal_is_always_written_by_thread_if_event_loop_must_not_block(timed: TimedDisk, reports: Reports) -> None:
    wal, write = start(timed, reports, may_wait=False)
    assert {write() for _ in range(100)} == {THREAD}
    reports.close(wal)


def test_failed_wal_write_on_event_loop_is_reported_and_not_acknowledged(timed: TimedDisk, reports: Reports) -> None:
    wal, write = start(timed, reports, may_wait=True)
    writes_until_by(write, LOOP)
    reported = len(reports.tokens)
    timed.fail("fdatasync", 1, EIO)
    reports.append(wal, [entry(reported + 1)], reported + 1)
    reports.wait_for(lambda: bool(reports.failures))
    assert timed.writers[-1] == LOOP
    reports.close(wal)
    assert len(reports.tokens) == reported
