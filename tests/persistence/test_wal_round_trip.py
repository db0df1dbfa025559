"""What was written comes back: over restarts, segments, purges, large records and replaced entries."""

from pathlib import Path

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from persistence.disk import RealDisk
from persistence.errors import Damaged
from persistence.framing import FRAME_SPLIT_BYTES
from persistence.log_writer import WalOptions
from persistence.record import KIND_ENTRY, WalRecord
from persistence.wal import Wal
from tests.harness.disk import FaultyDisk
from tests.harness.sizes import examples
from tests.persistence.logs import (
    DIRECTORY,
    SALT,
    SMALL,
    entry,
    frames_of,
    hard_state,
    log_of,
    mark_idle,
    open_log,
    read_back,
    segment_paths,
    write,
    write_each,
)

RECORDS = st.builds(
    WalRecord, st.sampled_from([1, 1, 1, 2, 3, 239]), st.integers(0, 2**64 - 1), st.binary(max_size=3000)
)


def test_new_wal_is_empty_and_reported_as_created() -> None:
    wal, report = open_log(FaultyDisk())
    assert report.created
    assert (report.first_index, report.last_index, report.segments) == (1, 0, 1)
    assert list(wal.records()) == []


def test_wal_records_survive_clean_shutdown() -> None:
    disk = FaultyDisk()
    wal, _ = open_log(disk)
    write(wal, hard_state(1), entry(1), entry(2))
    wal.close()
    wal, report = open_log(disk)
    assert list(wal.records()) == [hard_state(1), entry(1), entry(2)]
    assert (report.case, report.last_index) == ("A", 2)


def test_wal_appends_queued_together_are_written_as_one_frame() -> None:
    disk = FaultyDisk()
    wal, _ = open_log(disk)
    for index in range(1, 6):
        wal.append([entry(index)], token=index * 10)
    assert wal.write_queued() == 50
    assert wal.write_queued() is None
    assert len(frames_of(disk, segment_paths(disk)[0])) == 1
    assert [record.index for record in wal.records()] == [1, 2, 3, 4, 5]


def test_empty_wal_append_writes_nothing_but_is_acknowledged() -> None:
    disk = FaultyDisk()
    wal, _ = open_log(disk)
    calls = len(disk.calls)
    wal.append([], token=7)
    assert wal.write_queued() == 7
    assert len(disk.calls) == calls


@pytest.mark.slow
@settings(max_examples=examples(60))
@given(st.lists(st.lists(st.lists(RECORDS, max_size=4), min_size=1, max_size=4), max_size=12), st.data())
def test_random_wal_records_survive_restarts_kills_and_power_loss_in_order(
    batches: list[list[list[WalRecord]]], data: st.DataObject
) -> None:
    disk = FaultyDisk()
    wal, _ = open_log(disk)
    written: list[WalRecord] = []
    for batch in batches:
        for token, records in enumerate(batch):
            wal.append(records, token)
            written += records
        assert wal.write_queued() == len(batch) - 1
        restart = data.draw(st.sampled_from(["no", "close", "kill", "power cut", "idle"]))
        if restart == "idle":
            mark_idle(wal)
        elif restart != "no":
            wal.close(seal=restart == "close")
            disk = disk.after_power_cut() if restart == "power cut" else disk.after_kill()
            wal, _ = open_log(disk)
    assert list(wal.records()) == written


def test_wal_records_are_read_back_across_many_segments() -> None:
    records = [entry(index, 500) for index in range(1, 600)]
    disk = log_of(*records)
    assert len(segment_paths(disk)) > 4
    assert read_back(disk) == records


def test_wal_segment_size_doubles_from_1_mib_up_to_configured_size() -> None:
    disk = FaultyDisk()
    wal, _ = open_log(disk, WalOptions(segment_bytes=4 * 1024 * 1024))
    write_each(wal, (entry(index, 100_000) for index in range(1, 130)))
    sizes = [len(disk.content(path)) // (1024 * 1024) for path in segment_paths(disk)]
    assert sizes == [1, 2, 4, 4, 4]
    assert wal.stats.bytes_on_disk == 15 * 1024 * 1024


@pytest.mark.parametrize("size", [65_000, 65_536, 70_000, 1_000_000])
def test_wal_stores_record_larger_than_segment_size(size: int) -> None:
    records = [entry(1), entry(2, size), entry(3), entry(4, size)]
    disk = log_of(*records)
    assert read_back(disk) == records


def test_wal_stores_frames_of_sizes_close_to_segment_capacity() -> None:
    for size in range(64_000, 65_500, 7):
        records = [entry(1, size), entry(2), entry(3)]
        disk = FaultyDisk()
        wal, _ = open_log(disk)
        write(wal, records[0])
        mark_idle(wal)
        wal.close()
        wal, _ = open_log(disk)
        write_each(wal, records[1:])
        wal.close()
        assert read_back(disk) == records


@pytest.mark.slow
def test_large_wal_batch_is_split_into_frames_only_between_appends() -> None:
    disk = FaultyDisk()
    wal, _ = open_log(disk, WalOptions())
    size = FRAME_SPLIT_BYTES // 2
    for index in range(1, 10, 2):
        wal.append([entry(index, size), entry(index + 1, size)], index)
    assert wal.write_queued() == 9
    assert wal.stats.frames == 5
    assert read_back(disk, WalOptions()) == [entry(index, size) for index in range(1, 11)]


def test_wal_returns_overwritten_entries_and_replacements_in_write_order() -> None:
    records = [entry(1), entry(2), entry(3), WalRecord(KIND_ENTRY, 2, b"other"), entry(3)]
    disk = log_of(*records)
    assert read_back(disk) == records
    assert open_log(disk)[1].last_index == 3


def test_reading_wal_from_given_index_skips_only_whole_segments() -> None:
    disk = log_of(*[entry(index, 500) for index in range(1, 600)])
    wal, _ = open_log(disk)
    for from_index in (1, 2, 128, 129, 300, 599, 600, 1000):
        indexes = [record.index for record in wal.records(from_index)]
        assert indexes == list(range(indexes[0], 600))
        assert indexes[0] <= from_index < indexes[0] + 256 or from_index > 599


def test_wal_purge_removes_segments_before_index_but_never_the_active_one() -> None:
    disk = log_of(*[entry(index, 500) for index in range(1, 600)])
    wal, report = open_log(disk)
    wal.purge(1)
    assert wal.stats.segments == report.segments
    assert wal.stats.base_bytes == report.bytes_on_disk
    wal.purge(300)
    assert 1 < wal.first_index <= 300
    assert wal.stats.base_bytes == wal.stats.bytes_on_disk < report.bytes_on_disk
    indexes = [record.index for record in wal.records(300)]
    assert indexes == list(range(wal.first_index, 600))
    wal.purge(10_000)
    assert wal.stats.segments == len(segment_paths(disk)) == 1
    write(wal, entry(600))
    wal.close()
    assert read_back(disk)[-1] == entry(600)


def test_wal_purge_keeps_entries_that_overwrote_older_ones() -> None:
    records = [entry(index, 500) for index in range(1, 300)]
    records += [WalRecord(KIND_ENTRY, index, b"new" * 200) for index in range(100, 400)]
    disk = log_of(*records)
    for before_index in (50, 99, 100, 101, 250, 299, 300, 350, 399):
        wal, _ = open_log(FaultyDisk(disk.files()))
        wal.purge(before_index)
        live = {record.index: record for record in wal.records(before_index)}
        expected = {record.index: record for record in records}
        assert all(live[index] == expected[index] for index in range(before_index, 400))


def test_wal_purge_keeps_latest_term_vote_and_other_metadata() -> None:
    disk = FaultyDisk()
    wal, _ = open_log(disk)
    write(wal, hard_state(1), WalRecord(7, 0, b"seven"))
    write(wal, hard_state(2))
    write_each(wal, (entry(index, 500) for index in range(1, 600)))
    wal.purge(600)
    wal.close()
    found = [record for record in read_back(disk) if record.kind != KIND_ENTRY]
    assert found == [hard_state(2), WalRecord(7, 0, b"seven")]


def test_header_of_new_wal_segment_contains_only_term_and_vote_that_are_already_durable() -> None:
    """The batch that makes the log switch holds a vote; the power fails after the switch, before the batch."""
    disk = FaultyDisk()
    wal, _ = open_log(disk)
    write(wal, hard_state(1))
    write(wal, entry(1, 60_000))
    wal.append([hard_state(2), entry(2, 60_000)], 0)
    disk.fail("pwrite", 4, 5)  # zeros, header, continued, and then the batch
    with pytest.raises(Exception, match="pwrite failed"):
        wal.write_queued()
    assert len(segment_paths(disk)) == 2
    assert read_back(disk.after_power_cut()) == [hard_state(1), entry(1, 60_000)]


def test_wal_can_be_read_while_it_is_appended_to() -> None:
    disk = FaultyDisk()
    wal, _ = open_log(disk)
    write_each(wal, (entry(index, 500) for index in range(1, 200)))
    reading = wal.records()
    first = [next(reading) for _ in range(50)]
    write_each(wal, (entry(index, 500) for index in range(200, 400)))
    assert [record.index for record in [*first, *reading]] == list(range(1, 200))


def test_missing_wal_is_reported_as_corrupt_if_it_must_exist() -> None:
    with pytest.raises(Damaged, match="the log is missing"):
        open_log(FaultyDisk(), must_exist=True)


def test_wal_rejects_too_small_segment_size_and_wrong_salt_length() -> None:
    with pytest.raises(ValueError, match="segment_bytes must be at least 65536"):
        open_log(FaultyDisk(), WalOptions(segment_bytes=65_535))
    with pytest.raises(ValueError, match="the salt must have 8 bytes"):
        Wal.open(DIRECTORY, FaultyDisk(), SMALL, salt=b"short")


def test_closed_wal_rejects_appends_and_can_be_closed_again() -> None:
    disk = FaultyDisk()
    wal, _ = open_log(disk)
    wal.append([entry(1)], 1)
    wal.close()
    wal.close()
    with pytest.raises(ValueError, match="closed"):
        wal.append([entry(2)], 2)
    assert read_back(disk) == [entry(1)]


def test_wal_round_trips_on_real_disk_after_purge(tmp_path: Path) -> None:
    records = [entry(index, 900) for index in range(1, 300)]
    wal, _ = Wal.open(tmp_path / "wal", RealDisk(), SMALL, salt=SALT)
    write_each(wal, records)
    wal.purge(100)
    wal.close()
    wal, report = Wal.open(tmp_path / "wal", RealDisk(), SMALL, salt=SALT, must_exist=True)
    assert report.first_index > 1
    assert list(wal.records()) == records[report.first_index - 1 :]
    wal.close()
