"""The simulated disk, and the production WAL running on it."""

from __future__ import annotations

from pathlib import Path
from random import Random

import pytest

from kvservice.simulation.disk import EIO, ENOSPC, SECTOR_BYTES, PowerCut, SimulatedDisk
from persistence.errors import DiskFailed
from persistence.record import KIND_ENTRY, WalRecord
from persistence.wal import Wal, WalOptions

FOLDER = Path("/d")
FILE = FOLDER / "f"


def disk_with_a_file(content: bytes) -> tuple[SimulatedDisk, int]:
    disk = SimulatedDisk()
    disk.make_dirs(FOLDER)
    handle = disk.open(FILE, "create")
    disk.pwritev_durable(handle, [content], 0)
    disk.fsync_dir(FOLDER)
    return disk, handle


def test_simulated_power_cut_loses_unsynced_writes() -> None:
    disk, handle = disk_with_a_file(b"a" * 1024)
    disk.pwritev(handle, [b"b" * 1024], 512)
    assert disk.content(FILE) == b"a" * 512 + b"b" * 1024
    disk.power_returns(lambda: False)
    assert disk.content(FILE) == b"a" * 1024


def test_simulated_power_cut_keeps_or_loses_each_unsynced_sector_independently() -> None:
    left = set()
    for mask in range(8):
        disk, handle = disk_with_a_file(b"a" * 1024)
        disk.pwritev(handle, [b"b" * 1024], 512)
        choices = iter([bool(mask & 1), bool(mask & 2)])
        disk.power_returns(lambda choices=choices: next(choices))  # type: ignore[misc]
        left.add(disk.content(FILE))
    a, b = b"a" * SECTOR_BYTES, b"b" * SECTOR_BYTES
    assert left == {a + a, a + b, a + a + b, a + b + b}


def test_simulated_power_cut_leaves_zeros_in_lost_sector_before_surviving_one() -> None:
    disk, handle = disk_with_a_file(b"a" * SECTOR_BYTES)
    disk.pwritev(handle, [b"b" * 2 * SECTOR_BYTES], SECTOR_BYTES)
    choices = iter([False, True])
    disk.power_returns(lambda: next(choices))
    assert disk.content(FILE) == b"a" * SECTOR_BYTES + bytes(SECTOR_BYTES) + b"b" * SECTOR_BYTES


@pytest.mark.parametrize("sync", ["fsync", "fdatasync"])
def test_synced_writes_survive_simulated_power_cut(sync: str) -> None:
    disk, handle = disk_with_a_file(b"a" * 10)
    disk.pwritev(handle, [b"b" * 2000], 5)
    getattr(disk, sync)(handle)
    disk.power_returns(lambda: False)
    assert disk.content(FILE) == b"a" * 5 + b"b" * 2000


def test_durable_write_to_simulated_disk_syncs_only_its_own_sectors() -> None:
    disk, handle = disk_with_a_file(b"a" * 2048)
    disk.pwritev(handle, [b"b" * 512], 0)
    disk.pwritev_durable(handle, [b"c" * 512], 1024)
    disk.power_returns(lambda: False)
    assert disk.content(FILE) == b"a" * 1024 + b"c" * 512 + b"a" * 512


def test_simulated_process_exit_keeps_unsynced_writes_and_closes_files() -> None:
    disk, handle = disk_with_a_file(b"a")
    disk.pwritev(handle, [b"b"], 0)
    disk.close_all()
    assert disk.content(FILE) == b"b"
    with pytest.raises(KeyError):
        disk.pread(handle, 1, 0)


def test_rename_survives_simulated_power_cut_only_after_directory_sync() -> None:
    disk, _ = disk_with_a_file(b"a")
    other = FOLDER / "g"
    disk.rename(FILE, other)
    assert disk.paths() == [other]
    assert disk.names_pending == 1
    disk.power_returns(lambda: True)
    assert disk.paths() == [FILE]
    disk.rename(FILE, other)
    disk.fsync_dir(FOLDER)
    disk.power_returns(lambda: True)
    assert disk.paths() == [other]
    disk.unlink(other)
    disk.power_returns(lambda: True, names_kept=1)
    assert disk.paths() == []


def test_simulated_disk_loses_data_of_failed_sync_despite_later_sync() -> None:
    disk, handle = disk_with_a_file(b"a" * 512)
    disk.pwritev(handle, [b"b" * 512], 0)
    disk.fail("sync", 1, EIO)
    with pytest.raises(DiskFailed):
        disk.fdatasync(handle)
    disk.fdatasync(handle)
    assert disk.content(FILE) == b"b" * 512
    disk.power_returns(lambda: True)
    assert disk.content(FILE) == b"a" * 512


def test_full_simulated_disk_allows_overwrites_but_rejects_appends() -> None:
    disk, handle = disk_with_a_file(b"a" * 512)
    disk.is_full = True
    disk.pwritev_durable(handle, [b"b" * 512], 0)
    with pytest.raises(DiskFailed) as failure:
        disk.pwritev(handle, [b"c"], 512)
    assert failure.value.errno == ENOSPC
    disk.mend()
    disk.pwritev(handle, [b"c"], 512)


def test_simulated_disk_calls_fail_while_power_is_cut() -> None:
    disk, handle = disk_with_a_file(b"a" * 512)
    disk.cut_power_at(1, after=False)
    with pytest.raises(PowerCut):
        disk.pwritev(handle, [b"b"], 0)
    with pytest.raises(PowerCut):
        disk.pread(handle, 1, 0)
    disk.power_returns(lambda: True)
    assert disk.content(FILE) == b"a" * 512


def test_wiped_simulated_disk_has_no_files() -> None:
    disk, _ = disk_with_a_file(b"a")
    disk.wipe()
    assert disk.paths() == []


def test_simulated_bit_rot_overwrites_bytes_in_place() -> None:
    disk, handle = disk_with_a_file(b"aaaa")
    disk.rot(FILE, 1, b"zz")
    assert disk.pread(handle, 4, 0) == b"azza"


def test_wal_keeps_records_reported_durable_across_random_power_cuts() -> None:
    random = Random(3)
    torn = 0
    for _ in range(300):
        disk = SimulatedDisk()
        options = WalOptions(segment_bytes=64 * 1024)
        folder = FOLDER / "wal"
        wal, _ = Wal.open(folder, disk, options, salt=b"saltsalt")
        reported = queued = 0
        disk.cut_power_at(random.randrange(1, 30), after=random.random() < 0.5)
        try:
            while True:
                for _ in range(random.randrange(1, 4)):
                    queued += 1
                    wal.append([WalRecord(KIND_ENTRY, queued, bytes(random.randrange(6000)))], queued)
                reported = wal.write_queued() or reported
        except PowerCut:
            pass
        disk.power_returns(lambda: random.random() < 0.5, random.randrange(disk.names_pending + 1))
        wal, report = Wal.open(folder, disk, options, salt=b"saltsalt")
        torn += report.torn is not None
        found = [record.index for record in wal.records() if record.kind == KIND_ENTRY]
        assert found == list(range(1, len(found) + 1))
        assert reported <= len(found) <= queued
    assert torn > 10


def test_directory_rename_keeps_files_and_survives_simulated_power_cut() -> None:
    disk, _handle = disk_with_a_file(b"kept")
    disk.rename(FOLDER, Path("/aside"))
    disk.power_returns(lambda: False)
    assert disk.listdir(Path("/aside")) == ["f"]
    assert disk.content(Path("/aside/f")) == b"kept"
    assert "d" not in disk.listdir(Path("/"))
    disk.remove_tree(Path("/aside"))
    assert disk.paths() == []


def test_closing_file_opened_before_simulated_disk_was_wiped_does_not_affect_new_file() -> None:
    disk, old = disk_with_a_file(b"a")
    disk.wipe()
    disk.make_dirs(FOLDER)
    new = disk.open(FILE, "create")
    disk.close(old)
    assert disk.size(new) == 0
