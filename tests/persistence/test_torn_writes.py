"""The last frame of a log is cut if a crash can have left it so, and is damage otherwise."""

from errno import EIO, ENOSPC
from itertools import count, product
from pathlib import Path
from random import Random

import pytest

from kvservice.simulation.disk import SECTOR_BYTES, PowerCut
from persistence.errors import Damaged, DiskFailed
from persistence.log_reading import surviving_records, verify_log
from persistence.record import WalRecord
from persistence.recovery import read_tail
from persistence.segment import read_header
from persistence.torn_writes import KEPT_FILES_MAX
from replication.storage import COMMIT_RECORD
from tests.harness.disk import FaultyDisk
from tests.harness.sizes import sized
from tests.persistence.logs import (
    DIRECTORY,
    SMALL,
    FramePlace,
    entry,
    frames_of,
    hard_state,
    log_of,
    open_log,
    read_back,
    segment_paths,
    write,
)

FIRST = entry(1)
MODES = ("always", "interval", "os")


def commit(index: int) -> WalRecord:
    return WalRecord(COMMIT_RECORD, index, b"")


def log_ending_in(*records: WalRecord, first: WalRecord = FIRST) -> tuple[FaultyDisk, Path, FramePlace]:
    disk = log_of(first)
    write(open_log(disk)[0], *records)
    [path] = segment_paths(disk)
    return disk, path, frames_of(disk, path)[-1]


def case_of(path: Path, content: bytes) -> str:
    disk = FaultyDisk({path: content})
    handle = disk.open(path, "read")
    try:
        return read_tail(disk, handle, path, read_header(disk, handle, path)).case
    except Damaged:
        return "damaged"


def torn_log() -> tuple[FaultyDisk, Path, bytes]:
    """Return a log whose second frame lacks a sector, and what is left of that frame."""
    disk, path, last = log_ending_in(entry(2, 3003))
    disk.rot(path, SECTOR_BYTES, bytes(SECTOR_BYTES))
    return disk, path, disk.content(path)[last.offset : last.end]


def kept_copies(disk: FaultyDisk) -> list[bytes]:
    return [content for path, content in sorted(disk.files().items()) if path.suffix == ".torn"]


@pytest.mark.parametrize("size", range(40, 48))
@pytest.mark.parametrize("end", [[], [commit(0x0303)]], ids=["entry", "commit"])
def test_any_bit_flip_in_last_wal_frame_is_damage(size: int, end: list[WalRecord]) -> None:
    # The frame crosses a sector's end, and the sizes give it each amount of padding.
    disk, path, last = log_ending_in(entry(0x0304, size), *end, first=entry(1, 330))
    content = disk.content(path)[:2048]
    for offset, bit in product(range(last.offset, last.end), range(8)):
        flipped = bytearray(content)
        flipped[offset] ^= 1 << bit
        assert case_of(path, bytes(flipped)) == "damaged", (offset - last.offset, bit)


@pytest.mark.parametrize("mode", MODES)
def test_bit_flip_in_unsynced_wal_frame_before_others_is_damage(mode: str) -> None:
    disk = log_of(FIRST, entry(2), entry(3), options=SMALL._replace(fsync=mode))
    [path] = segment_paths(disk)
    second = frames_of(disk, path)[1]
    for offset in range(second.offset, second.end):
        flipped = bytearray(disk.content(path))
        flipped[offset] ^= 4
        assert case_of(path, bytes(flipped)) == "damaged", offset - second.offset


def test_damaged_last_wal_frame_is_reported_by_every_reader_and_left_unchanged() -> None:
    disk, path, last = log_ending_in(entry(2, 2000), commit(1))
    disk.rot(path, SECTOR_BYTES, Random(0).randbytes(SECTOR_BYTES))
    before = disk.files()
    with pytest.raises(Damaged, match=f"offset {last.offset}: .* a crash cannot have left it so"):
        open_log(disk)
    assert [finding.state for finding in verify_log(DIRECTORY, disk)] == ["damaged"]
    assert list(surviving_records(DIRECTORY, disk)) == [FIRST, None]
    assert disk.files() == before


@pytest.mark.parametrize("size", range(40, 48))
@pytest.mark.parametrize(
    "end",
    [[], [commit(0x010203)], [commit(0x010000)], [commit(5), commit(0x0100)], [hard_state(3)], [entry(0x010205, 2)]],
)
def test_wal_write_that_stops_at_any_byte_is_torn(size: int, end: list[WalRecord]) -> None:
    disk, path, last = log_ending_in(entry(0x010204, size), *end)
    content = disk.content(path)
    for offset in range(last.offset, last.end):
        assert case_of(path, content[:offset].ljust(1024, b"\0")) in "BC", offset - last.offset


@pytest.mark.parametrize("mode", MODES)
def test_wal_opens_after_any_power_cut_also_in_a_failed_write_or_during_recovery(mode: str) -> None:
    options, random, cuts = SMALL._replace(fsync=mode), Random(mode), 0
    for _ in range(sized(100, 2000)):
        disk = FaultyDisk()
        for _start in range(4):
            disk.cut_power_at(random.randrange(1, 25), after=random.random() < 0.5)
            disk.fail(random.choice(["pwrite", "fdatasync"]), random.randrange(1, 12), EIO)
            with pytest.raises((PowerCut, DiskFailed)):
                write_forever(disk, options, random)
            disk = (
                disk.after_power_cut(lambda *_: random.random() < 0.7) if random.random() < 0.7 else disk.after_kill()
            )
        cuts += open_log(disk, options)[1].case == "C"
    assert cuts > 5


def write_forever(disk: FaultyDisk, options, random: Random) -> None:
    wal, report = open_log(disk, options)
    for index in count(report.last_index + 1):
        body = b"".join(random.choice([bytes, random.randbytes])(random.choice([3, 30, 700])) for _ in range(3))
        write(wal, WalRecord(1, index, body), *[commit(index)] * random.randrange(2))


def test_wal_recovery_cuts_torn_tail_again_if_the_sync_of_its_cut_failed() -> None:
    """Otherwise the old bytes would stay on the disk, and a later power cut would show them in place of zeros."""
    disk, _, _ = torn_log()
    disk.fail("fdatasync", 1, EIO)
    with pytest.raises(DiskFailed):
        open_log(disk)
    assert open_log(disk.after_kill())[1].case == "C"


@pytest.mark.parametrize("call", range(1, 10))
def test_bytes_cut_from_wal_are_kept_aside_even_if_recovery_crashes(call: int) -> None:
    disk, _, left = torn_log()
    disk.cut_power_at(call, after=False)
    with pytest.raises(PowerCut):
        write(open_log(disk)[0], entry(2))
    disk = disk.after_power_cut(lambda _path, sector: sector % 2 == 0, names_kept=1)
    assert read_back(disk)[0] == FIRST
    assert left in kept_copies(disk.after_power_cut())


def test_wal_with_torn_tail_opens_if_the_disk_has_no_room_for_the_copy() -> None:
    disk, _, _ = torn_log()
    disk.fail("pwrite", 1, ENOSPC)
    _, report = open_log(disk)
    assert (report.case, report.torn.kept, kept_copies(disk)) == ("C", None, [])


def test_only_the_last_copies_of_torn_wal_tails_are_kept() -> None:
    disk = log_of(FIRST)
    [path] = segment_paths(disk)
    for number in range(1, KEPT_FILES_MAX + 3):
        disk.rot(path, frames_of(disk, path)[-1].end, bytes([number]))
        wal, report = open_log(disk)
        assert disk.content(report.torn.kept) == bytes([number])
        write(wal, entry(number + 1))
    assert kept_copies(disk) == [bytes([number]) for number in range(3, KEPT_FILES_MAX + 3)]
