"""Each case in the decision table of `persistence.recovery`. The letters in the test names refer to that table."""

from collections.abc import Callable

import pytest

from kvservice.simulation.disk import PowerCut
from persistence.errors import Damaged, DataDirIncompatible
from persistence.log_writer import WalOptions
from persistence.record import FRAME_HEADER, RECORD_HEADER, WalRecord, frame_crc, frame_key
from persistence.segment import encode_header, prepared_path
from persistence.wal import Wal
from tests.harness.disk import FaultyDisk
from tests.persistence.logs import (
    DIRECTORY,
    SALT,
    SMALL,
    entry,
    frames_of,
    hard_state,
    kept_prefix,
    log_of,
    mark_idle,
    open_log,
    read_back,
    segment_paths,
    write,
    write_each,
)

THREE = [entry(1), entry(2, 2000), entry(3)]
INTERVAL = SMALL._replace(fsync="interval")


def three_segments() -> FaultyDisk:
    disk = log_of(*[entry(index, 1000) for index in range(1, 150)])
    assert len(segment_paths(disk)) == 3
    return disk


def refuse(disk: FaultyDisk, match: str) -> Damaged:
    """Assert that opening or reading the WAL fails as corrupt, and that no existing file changes."""
    before = disk.files()
    with pytest.raises(Damaged, match=match) as caught:
        read_back(disk)
    assert {path: content for path, content in disk.files().items() if path in before} == before
    assert "redan verify DIR" in str(caught.value)
    assert str(caught.value.offset) in str(caught.value)
    return caught.value


def test_wal_recovery_recognizes_clean_shutdown() -> None:
    disk = FaultyDisk()
    wal, _ = open_log(disk)
    write_each(wal, THREE)
    wal.close()
    wal, report = open_log(disk)
    assert (report.case, report.torn) == ("A", None)
    write(wal, entry(4))
    wal.close()
    assert read_back(disk) == [*THREE, entry(4)]


def test_wal_recovery_after_crash_keeps_all_entries_if_log_ends_in_zeros() -> None:
    disk = log_of(*THREE)
    assert open_log(disk)[1].case == "B"
    assert read_back(disk) == THREE


def test_wal_recovery_durably_truncates_and_reports_torn_last_frame() -> None:
    disk = log_of(*THREE)
    path = segment_paths(disk)[0]
    last = frames_of(disk, path)[-1]
    disk.rot(path, last.end - 10, bytes(10))
    wal, report = open_log(disk)
    assert report.case == "C"
    assert report.torn is not None
    assert (report.torn.file, report.torn.offset) == (path, last.offset)
    assert 0 < report.torn.length <= last.end - last.offset
    after = disk.after_power_cut()
    assert not after.content(path)[last.offset :].strip(b"\0")
    write(wal, WalRecord(1, 3, b"again"))
    assert list(wal.records()) == [*THREE[:2], WalRecord(1, 3, b"again")]


def test_wal_recovery_drops_unsynced_frames_after_a_lost_sector() -> None:
    disk = FaultyDisk()
    wal, _ = open_log(disk, INTERVAL)
    write_each(wal, [entry(index, 2000) for index in range(1, 6)])
    frames = frames_of(disk, segment_paths(disk)[0])
    lost = frames[1].offset // 512 + 1
    after = disk.after_power_cut(keep=lambda _path, sector: sector != lost)
    assert read_back(after, INTERVAL) == [entry(1, 2000)]
    assert read_back(after, INTERVAL) == [entry(1, 2000)]


def test_wal_recovery_rejects_corrupt_frame_known_to_be_durable() -> None:
    disk = log_of(*THREE)
    path = segment_paths(disk)[0]
    second, third = frames_of(disk, path)[1:]
    disk.flip(path, second.offset + 100)
    error = refuse(disk, f"the frame at offset {third.offset} says that everything up to {third.offset} was durable")
    assert (error.file, error.offset) == (str(path), second.offset)


def test_wal_recovery_rejects_corrupt_last_frame_if_log_was_idle_before_crash() -> None:
    disk = FaultyDisk()
    wal, _ = open_log(disk)
    write_each(wal, THREE)
    mark_idle(wal)
    calls = len(disk.calls)
    mark_idle(wal)
    assert len(disk.calls) == calls, "one mark is enough"
    wal.close(seal=False)
    path = segment_paths(disk)[0]
    disk.flip(path, frames_of(disk, path)[2].end - 10)
    refuse(disk, "was durable")


def test_wal_recovery_rejects_corrupt_last_frame_after_clean_shutdown() -> None:
    disk = FaultyDisk()
    wal, _ = open_log(disk)
    write_each(wal, THREE)
    wal.close()
    path = segment_paths(disk)[0]
    disk.flip(path, frames_of(disk, path)[2].end - 10)
    refuse(disk, "was durable")


def test_wal_recovery_rejects_corrupt_frame_that_periodic_fsync_had_synced() -> None:
    disk = FaultyDisk()
    wal, _ = open_log(disk, INTERVAL)
    write_each(wal, THREE)
    mark_idle(wal)
    write(wal, entry(4))
    wal.close(seal=False)
    path = segment_paths(disk)[0]
    disk.flip(path, frames_of(disk, path)[0].offset + 30)
    refuse(disk, "was durable")


def test_wal_recovery_rejects_valid_frame_that_breaks_checksum_chain() -> None:
    disk, other = log_of(*THREE), log_of(entry(1), entry(2, 2001), entry(3))
    path = segment_paths(disk)[0]
    last = frames_of(disk, path)[-1]
    assert last == frames_of(other, path)[-1]
    swapped = disk.content(path)[: last.offset] + other.content(path)[last.offset :]
    disk.put(path, swapped)
    assert refuse(disk, "does not continue the previous one").offset == last.offset


def switch_cut_at(step: str) -> FaultyDisk:
    """Cut the power during a segment switch, just before the first disk call named ``step``."""
    disk = FaultyDisk()
    wal, _ = open_log(disk)
    write(wal, hard_state(3), entry(1, 60_000))
    calls = len(disk.calls)
    write(wal, entry(2, 60_000))
    wanted = next(position for position, call in enumerate(disk.calls[calls:], 1) if call[0] == step)
    disk = FaultyDisk()
    wal, _ = open_log(disk)
    write(wal, hard_state(3), entry(1, 60_000))
    disk.cut_power_at(wanted, after=False)
    wal.append([entry(2, 60_000)], 0)
    with pytest.raises(PowerCut):
        wal.write_queued()
    return disk.after_power_cut()


def test_wal_recovery_completes_interrupted_switch_to_next_segment() -> None:
    disk = switch_cut_at("rename")
    assert prepared_path(DIRECTORY, 2) in disk.files()
    wal, report = open_log(disk)
    assert (report.case, report.segments, report.last_index) == ("F", 2, 1)
    write(wal, entry(2))
    wal.close(seal=False)
    assert prepared_path(DIRECTORY, 2) not in disk.files()
    assert read_back(disk.after_power_cut()) == [hard_state(3), entry(1, 60_000), entry(2)]


def test_wal_recovery_rejects_preallocated_segment_that_does_not_continue_log() -> None:
    disk = switch_cut_at("rename")
    header = encode_header(SALT, 2, 2, 64 * 1024, 0xBAD, [])
    disk.put(prepared_path(DIRECTORY, 2), header.ljust(64 * 1024, b"\0"))
    refuse(disk, "outdated or was replaced")


def test_wal_recovery_rejects_log_with_missing_last_segment() -> None:
    disk = three_segments()
    disk.remove(segment_paths(disk)[-1])
    refuse(disk, "segment 0000000000000003, which follows this one, is missing")


@pytest.mark.parametrize("size", [0, 1, 63])
def test_wal_recovery_recreates_first_segment_if_its_header_is_truncated(size: int) -> None:
    disk = log_of(*THREE)
    path = segment_paths(disk)[0]
    disk.put(path, disk.content(path)[:size])
    wal, report = open_log(disk)
    assert (report.case, report.torn is not None) == ("H", True)
    write(wal, entry(1))
    assert read_back(disk.after_power_cut()) == [entry(1)]


def test_wal_recovery_rejects_bit_flip_in_any_byte_of_segment_header() -> None:
    disk = three_segments()
    for path in segment_paths(disk):
        for offset in range(64):
            flipped = FaultyDisk(disk.files())
            flipped.flip(path, offset, 1 << offset % 8)
            refuse(flipped, "magic number|checksum|ends inside")


def test_wal_recovery_rejects_bit_flip_in_vote_stored_in_segment_header() -> None:
    disk = FaultyDisk()
    wal, _ = open_log(disk)
    write(wal, hard_state(9))
    write_each(wal, (entry(index, 1000) for index in range(1, 100)))
    wal.purge(99)
    [path] = segment_paths(disk)
    disk.flip(path, 64 + 15)
    refuse(disk, "checksum of the segment header")


@pytest.mark.parametrize("position", [1, 2])
def test_wal_recovery_rejects_truncated_header_in_segment_other_than_the_first(position: int) -> None:
    disk = three_segments()
    path = segment_paths(disk)[position]
    disk.put(path, disk.content(path)[:40])
    refuse(disk, "ends inside the segment header")


def test_wal_recovery_rejects_segment_of_another_log() -> None:
    with pytest.raises(Damaged, match="another log"):
        Wal.open(DIRECTORY, log_of(*THREE), SMALL, salt=b"anothers")


def test_wal_recovery_rejects_segment_with_wrong_file_name() -> None:
    disk = log_of(*THREE)
    [path] = segment_paths(disk)
    disk.put(DIRECTORY / "0000000000000001-0000000000000002.wal", disk.content(path))
    disk.remove(path)
    refuse(disk, "the name does not")


def test_wal_with_unknown_format_version_is_reported_as_incompatible(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("persistence.segment.FORMAT_VERSION", 2)
    disk = log_of(*THREE)
    monkeypatch.undo()
    with pytest.raises(DataDirIncompatible, match="has format version 2, this program reads 1"):
        open_log(disk)


def drop_middle(disk: FaultyDisk) -> None:
    disk.remove(segment_paths(disk)[1])


def duplicate(disk: FaultyDisk) -> None:
    disk.put(DIRECTORY / "0000000000000002-00000000000000ff.wal", disk.content(segment_paths(disk)[1]))


def swap(disk: FaultyDisk) -> None:
    first, second, _ = segment_paths(disk)
    contents = disk.content(first), disk.content(second)
    disk.put(first, contents[1])
    disk.put(second, contents[0])


def stale(disk: FaultyDisk) -> None:
    """Replace the middle segment by the one from an older backup of the log, which continued differently."""
    older = log_of(*[entry(index, 1000) for index in range(1, 100)], *[entry(index, 999) for index in range(100, 150)])
    disk.put(segment_paths(disk)[1], older.content(segment_paths(older)[1]))


def shorten(disk: FaultyDisk) -> None:
    path = segment_paths(disk)[1]
    disk.put(path, disk.content(path)[:-200])


def unseal(disk: FaultyDisk) -> None:
    """Remove the first segment's last frame, which records that another segment follows."""
    path = segment_paths(disk)[0]
    last = frames_of(disk, path)[-1]
    disk.put(path, disk.content(path)[: last.offset].ljust(64 * 1024, b"\0"))


@pytest.mark.parametrize(
    ("case", "harm", "match"),
    [
        ("J", drop_middle, "1 segments are missing"),
        ("J", duplicate, "occurs twice"),
        ("I", swap, "the name does not"),
        ("K", unseal, "a later segment exists"),
        ("L", stale, "outdated or was replaced"),
    ],
)
def test_wal_recovery_rejects_missing_duplicate_swapped_or_outdated_segments(
    case: str, harm: Callable[[FaultyDisk], None], match: str
) -> None:
    disk = three_segments()
    harm(disk)
    refuse(disk, match)


def test_wal_recovery_rejects_truncated_segment_that_is_not_the_last() -> None:
    disk = three_segments()
    path = segment_paths(disk)[0]
    disk.put(path, disk.content(path)[: frames_of(disk, path)[-1].end - 1])
    refuse(disk, "a later segment exists")


def test_wal_segment_missing_only_trailing_zeros_loses_no_entries() -> None:
    disk = three_segments()
    shorten(disk)
    assert len(read_back(disk)) == 149


def test_wal_recovery_rejects_missing_log_only_if_one_was_created_before() -> None:
    disk = FaultyDisk()
    assert open_log(disk)[1].case == "N"
    for path in segment_paths(disk):
        disk.remove(path)
    with pytest.raises(Damaged, match="the log is missing"):
        open_log(disk, must_exist=True)
    assert open_log(disk)[1].case == "N"


def test_wal_recovery_removes_leftover_preallocated_segment_and_keeps_unrelated_files() -> None:
    disk = log_of(*THREE)
    foreign = DIRECTORY / "notes.txt"
    disk.put(foreign, b"mine")
    disk.put(prepared_path(DIRECTORY, 2), bytes(1000))
    assert read_back(disk) == THREE
    assert prepared_path(DIRECTORY, 2) not in disk.files()
    assert disk.content(foreign) == b"mine"


def test_wal_recovery_does_not_mistake_frame_copy_inside_value_for_a_frame() -> None:
    """A torn value that contains whole frames of this same log is truncated as usual, not reported as corruption."""
    disk = log_of(*THREE)
    path = segment_paths(disk)[0]
    frames = disk.content(path)[: frames_of(disk, path)[-1].end]
    wal, _ = open_log(disk)
    for shift in range(8):
        write(wal, WalRecord(1, 4 + shift, bytes(shift) + frames * 3))
    wal.close(seal=False)
    last = frames_of(disk, path)[-1]
    disk.rot(path, last.end - 100, bytes(100))
    assert kept_prefix(disk, read_back(FaultyDisk(disk.files()))) == 10


def test_wal_recovery_rewrites_frame_whose_sync_failed_before_trusting_it() -> None:
    """The frame is in the page cache but not on the disk, so recovery must write it again."""
    disk = FaultyDisk()
    wal, _ = open_log(disk)
    write(wal, entry(1))
    disk.fail("fdatasync", 1, 5)
    wal.append([entry(2)], 2)
    with pytest.raises(Exception, match="fdatasync failed"):
        wal.write_queued()
    restarted = disk.after_kill()
    wal, report = open_log(restarted)
    assert report.last_index == 2
    assert read_back(restarted.after_power_cut()) == [entry(1), entry(2)]


def test_wal_recovery_stays_fast_when_torn_value_contains_fake_frame_headers() -> None:
    """The scan looks for a 4-byte marker that clients cannot know, so foreign or guessed headers cost nothing."""
    options = WalOptions(segment_bytes=8 * 1024 * 1024)
    disk = FaultyDisk()
    wal, _ = open_log(disk, options)
    guessed = FRAME_HEADER.pack(frame_key(b"guessed!", 1).marker, 1024 * 1024, 0, 0, 1 << 40)
    write(wal, entry(1))
    write(wal, WalRecord(1, 2, guessed * 100_000))
    wal.close(seal=False)
    path = segment_paths(disk)[-1]
    disk.rot(path, frames_of(disk, path)[-1].end - 100, bytes(100))
    reads = disk.reads
    assert read_back(disk, options) == [entry(1)]
    assert disk.reads - reads < 50


@pytest.mark.parametrize("payload", [RECORD_HEADER.pack(1, 1, 100) + bytes(3), b"\0\0\0\0\0\0\0x"])
def test_wal_recovery_rejects_frame_with_valid_checksum_but_malformed_records(payload: bytes) -> None:
    disk = log_of(entry(1))
    [path] = segment_paths(disk)
    content = disk.content(path)
    first = frames_of(disk, path)[0]
    previous_crc = FRAME_HEADER.unpack_from(content, first.offset)[3]
    key = frame_key(SALT, 1)
    crc = frame_crc(key, payload, previous_crc, first.end, first.end)
    frame = FRAME_HEADER.pack(key.marker, len(payload), previous_crc, crc, first.end) + payload
    disk.put(path, content[: first.end] + frame + content[first.end + len(frame) :])
    refuse(disk, "longer than its frame|follow the last record")
